//! Implements [`AccessLog`] with a search in the journal.

use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use blixard_core::network::haproxy::UNIT;
use blixard_core::ports::ingress::AccessLog;
use blixard_core::ports::journal::{JournalError, LogLines};
use blixard_core::time::UnixMillis;
use futures_util::stream;

use super::{DROPPED_MATCH, Journalctl, Reading};

/// How long journald may take to store a line that it has stamped.
const WRITE_DELAY: Duration = Duration::from_millis(200);

#[async_trait]
impl AccessLog for Journalctl {
    async fn read(&self, owner: &str, since: UnixMillis) -> Result<(LogLines, UnixMillis), JournalError> {
        let now = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or_default();
        tokio::time::sleep(WRITE_DELAY).await;
        let [first, last] = [since.0.min(now), now].map(|at| format!("@{}.{:03}", at / 1000, at % 1000));
        let arguments = format!(
            "--output=json --output-fields=MESSAGE,N_DROPPED --no-pager --quiet --reverse --since={first} --until={last}999 \
             --grep=^(\\Q{owner}\\E|Suppressed)\\s _SYSTEMD_UNIT={UNIT} _TRANSPORT=stdout \
             + _TRANSPORT=driver {DROPPED_MATCH} OBJECT_SYSTEMD_UNIT={UNIT}"
        );
        let reading = Reading::open(&self.program, arguments.split(' ').map(str::to_owned).collect())?;
        let lines: LogLines = Box::pin(stream::unfold(Some(reading), Reading::step));
        Ok((lines, UnixMillis(now + 1)))
    }
}
