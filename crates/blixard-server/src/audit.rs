//! The audit log: who did what to which object, when, and with what result.
//!
//! The log is not in Raft, because refusals and sessions must be recorded without a quorum, and must not let a caller
//! fill the replicated log. Each server writes its own records, and keeps a copy of the records of every other server.
//!
//! ```text
//! record ─▶ queue ─▶ writer thread ─▶ NODE.jsonl ─▶ query ─▶ AuditService
//!             ▲            └─▶ AuditPeerService ─▶ other servers
//!       follow_audit
//! ```

mod files;
mod follow;
pub(crate) mod query;
pub(crate) mod record;
pub(crate) mod service;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use blixard_api::v1::guest_open::Operation;
use blixard_api::v1::{Admission, AuditBatch, GuestOpen, SetAdmissionRequest, SetDesiredRequest};
use blixard_core::time::UnixMillis;
use blixard_model::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, broadcast, mpsc, oneshot};
use tonic::Status;
use writer::{Message, Writer};

pub use follow::follow_audit;

/// Number of messages that may wait for the writer. Further entries are dropped, and counted in the log.
const QUEUE_MAX: usize = 8192;
/// Number of batches that a follower may lag behind. It then reconnects, and reads the files.
const BATCHES_QUEUED: usize = 64;

/// The start or the end of an audited call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AuditEntry {
    /// The same in the entries for the start and the end of a call.
    pub call: [u8; 16],
    pub at: UnixMillis,
    pub who: String,
    /// For example `vm stop`.
    pub action: String,
    /// For example `shop/web, shop/db`. The parts before `/` are the tenants that may read the entry.
    pub object: String,
    pub result: AuditResult,
    pub detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AuditResult {
    Begun,
    Ok,
    Refused,
    Failed,
    Cancelled,
}

/// A handle to a server's audit log. The writer thread ends after the last handle is dropped.
#[derive(Clone)]
pub struct AuditLog(Option<Arc<Shared>>);

struct Shared {
    dir: PathBuf,
    queue: mpsc::Sender<Message>,
    /// The number of entries that did not fit in the queue, and that the writer has not reported yet.
    dropped: Arc<AtomicU64>,
    /// This server's records, as they are written.
    written: broadcast::Sender<AuditBatch>,
    /// Has one permit, so that queries occupy at most one thread.
    querying: Arc<Semaphore>,
}

impl AuditLog {
    /// Opens the log in `dir`, which is created if necessary, and starts its writer thread.
    pub fn open(dir: &Path, node: NodeId) -> io::Result<Self> {
        Self::with_file_limit(dir, node, files::FILE_MAX)
    }

    fn with_file_limit(dir: &Path, node: NodeId, file_max: u64) -> io::Result<Self> {
        let (queue, messages) = mpsc::channel(QUEUE_MAX);
        let dropped = Arc::<AtomicU64>::default();
        let written = broadcast::Sender::new(BATCHES_QUEUED);
        let writer = Writer::open(dir, node, file_max, Arc::clone(&dropped), written.clone())?;
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || writer.run(messages))?;
        let querying = Arc::new(Semaphore::new(1));
        Ok(Self(Some(Arc::new(Shared { dir: dir.to_owned(), queue, dropped, written, querying }))))
    }

    /// A log that records nothing.
    pub const fn disabled() -> Self {
        Self(None)
    }

    /// Queues an entry. It never waits.
    pub(crate) fn record(&self, entry: AuditEntry) {
        if let Some(shared) = &self.0
            && shared.queue.try_send(Message::Entry(Box::new(entry))).is_err()
        {
            shared.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until the writer has written all entries that were queued before this call.
    pub async fn flush(&self) {
        if let Ok(shared) = self.shared() {
            let _ = shared.flush().await;
        }
    }

    pub(crate) async fn search(&self, query: query::Query) -> Result<query::Found, Status> {
        let log = self.shared()?;
        // The thread holds the permit, because it continues if the caller disconnects.
        let permit = Arc::clone(&log.querying).acquire_owned().await;
        log.flush().await?;
        log.read(move |dir| {
            let _permit = permit;
            query.run(dir)
        })
        .await
    }

    /// Sends another server the records that it lacks, and then each new one.
    pub(crate) async fn feed(
        &self,
        follower: NodeId,
        after: BTreeMap<u64, u64>,
        to: tokio::sync::mpsc::Sender<AuditBatch>,
    ) -> Result<(), Status> {
        self.shared()?.feed(follower, after, to).await
    }

    fn shared(&self) -> Result<&Shared, Status> {
        self.0.as_deref().ok_or_else(|| Status::failed_precondition("this server has no audit log"))
    }
}

impl Shared {
    /// Waits for the queued entries, and returns the newest sequence number of each server.
    async fn flush(&self) -> Result<BTreeMap<NodeId, u64>, Status> {
        let (reply, newest) = oneshot::channel();
        self.send(Message::Flush(reply)).await?;
        newest.await.map_err(|_| writer_stopped())
    }

    async fn send(&self, message: Message) -> Result<(), Status> {
        self.queue.send(message).await.map_err(|_| writer_stopped())
    }

    /// Runs `read` with the log's directory, on a thread that may block.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let dir = self.dir.clone();
        let result = tokio::task::spawn_blocking(move || read(&dir)).await;
        let result = result.unwrap_or_else(|panic| Err(io::Error::other(panic)));
        result.map_err(|error| Status::internal(format!("cannot read the audit log: {error}")))
    }
}

fn writer_stopped() -> Status {
    Status::internal("the writer of the audit log has stopped")
}

/// The name of a `SetAdmission` call in the audit log.
pub(crate) fn admission_action(request: &SetAdmissionRequest) -> &'static str {
    match request.admission() {
        Admission::Open => "node uncordon",
        Admission::Draining => "node drain",
        Admission::Cordoned | Admission::Unspecified => "node cordon",
    }
}

/// The name of a `SetDesired` call in the audit log.
pub(crate) fn desired_action(request: &SetDesiredRequest) -> &'static str {
    if request.desired() == blixard_api::v1::Desired::Running { "vm start" } else { "vm stop" }
}

/// The action and the detail of a session in the audit log. A command's arguments are left out, because they may be
/// secret.
pub(crate) fn session_action(open: &GuestOpen) -> (&'static str, String) {
    match &open.operation {
        Some(Operation::Exec(exec)) => ("vm exec", exec.argv.first().cloned().unwrap_or_default()),
        Some(Operation::Dial(port)) => ("vm forward", format!("port {port}")),
        Some(Operation::Download(path)) => ("vm cp", format!("from {path}")),
        Some(Operation::Upload(upload)) => ("vm cp", format!("to {}", upload.path)),
        Some(Operation::Console(_)) => ("vm console", String::new()),
        None => ("vm session", String::new()),
    }
}
