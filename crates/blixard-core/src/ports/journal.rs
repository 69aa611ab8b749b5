//! The console output of VMs, from the journal.

use async_trait::async_trait;
use blixard_model::unit::RunUnitName;

use super::BoxStream;
use crate::time::UnixMillis;

/// One line of a guest's console.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    pub at: UnixMillis,
    /// The console line without its terminator. Invalid UTF-8 is replaced.
    pub text: String,
    /// The systemd invocation ID of the VM's unit, which changes at every start. `None` for the output of virtiofsd,
    /// and if the journal did not record it.
    pub run_id: Option<String>,
}

/// Selects which lines of a guest's console log to return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogQuery {
    /// How many of the newest existing console lines to return. `None` returns all.
    pub tail: Option<u32>,
    /// Whether to keep streaming new console lines.
    pub follow: bool,
    /// Return only console lines that were logged at or after this time.
    pub since: Option<UnixMillis>,
}

/// The journal cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot read the journal: {reason}")]
pub struct JournalError {
    pub reason: String,
}

/// A stream of console log lines, oldest first.
pub type LogLines = BoxStream<'static, Result<LogLine, JournalError>>;

/// Reads the console output of guests from the systemd journal.
#[async_trait]
pub trait Journal: Send + Sync + 'static {
    /// Streams the console lines of a VM's systemd unit across all its starts. Dropping the stream stops the reader.
    async fn lines(&self, unit: RunUnitName, query: LogQuery) -> Result<LogLines, JournalError>;
}
