//! Log compaction: when to take a checkpoint, and how much of the log to purge afterwards.
//!
//! Both are limited in entries and in bytes, because an entry ranges from a hundred bytes to almost a mebibyte. The
//! entries that are kept let a slightly lagging follower catch up without a snapshot. [`follow`] passes the requests to
//! openraft.

use std::sync::Arc;

use openraft::Raft;
use tokio::sync::{Notify, mpsc};

use crate::log::LogEngine;
use crate::machine::Machine;
use crate::options::RaftOptions;
use crate::types::{LogId, TypeConfig};

/// Capacity of the queue of log compaction requests. Enough for one checkpoint and the purge after the previous one.
const QUEUE_CAPACITY: usize = 4;

/// A request to compact the Raft log.
#[derive(Debug)]
pub(crate) enum Due {
    /// Take a checkpoint of the applied state.
    Checkpoint,
    /// Remove the Raft log entries up to `upto`, now that a checkpoint covers the log up to `covered`.
    Purge { upto: u64, covered: LogId },
}

/// Counts the bytes applied since the last checkpoint, and requests a new checkpoint when they reach the configured
/// limit.
#[derive(Debug)]
pub(crate) struct Compaction {
    limit: u64,
    bytes: u64,
    purge: Purge,
}

/// Requests the removal of old Raft log entries after a checkpoint is written.
#[derive(Debug, Clone)]
pub(crate) struct Purge {
    engine: Arc<dyn LogEngine>,
    keep_entries: u64,
    keep_bytes: u64,
    requests: mpsc::Sender<Due>,
}

impl Compaction {
    /// Creates the log compaction state, and the receiver of its compaction requests.
    pub(crate) fn new(options: &RaftOptions, engine: Arc<dyn LogEngine>) -> (Self, mpsc::Receiver<Due>) {
        let (requests, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let (keep_entries, keep_bytes) = (options.keep_entries, options.keep_bytes);
        let purge = Purge { engine, keep_entries, keep_bytes, requests };
        (Self { limit: options.checkpoint_bytes, bytes: 0, purge }, receiver)
    }

    pub(crate) fn count(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        if self.bytes >= self.limit {
            self.request_checkpoint();
        }
    }

    pub(crate) fn request_checkpoint(&mut self) {
        self.bytes = 0;
        // If the queue is full, a compaction request is already pending.
        self.purge.requests.try_send(Due::Checkpoint).ok();
    }

    pub(crate) fn begun(&mut self) {
        self.bytes = 0;
    }

    pub(crate) fn purge(&self) -> Purge {
        self.purge.clone()
    }
}

impl Purge {
    /// Requests the removal of old Raft log entries, now that a durable checkpoint covers the log up to `covered`.
    pub(crate) fn after(&self, covered: Option<LogId>) {
        let Some(covered) = covered else { return };
        let end = covered.index + 1;
        let begin = self.engine.last_within(end.saturating_sub(self.keep_entries)..end, self.keep_bytes);
        if let Some(upto) = begin.checked_sub(1) {
            // If the queue is full, the next log purge also removes these entries.
            self.requests.try_send(Due::Purge { upto, covered }).ok();
        }
    }
}

/// Executes compaction requests until the state machine is dropped.
///
/// Also takes a checkpoint when the current one is `unreadable`. A follower that needs it would otherwise wait for the
/// next one, which may take months in a quiet cluster.
pub(crate) async fn follow(
    raft: Raft<TypeConfig, Machine>,
    mut due: mpsc::Receiver<Due>,
    unreadable: Arc<Notify>,
) {
    while let Some(due) = tokio::select! {
        biased;
        due = due.recv() => due,
        () = unreadable.notified() => Some(Due::Checkpoint),
    } {
        // An error from openraft here means that the Raft node has stopped, and can be ignored.
        match due {
            Due::Checkpoint => drop(raft.trigger().snapshot().await),
            Due::Purge { upto, covered } => {
                // Wait until openraft knows about the new checkpoint, because it purges only log entries that a
                // checkpoint covers.
                let known =
                    raft.wait(None).metrics(|now| now.snapshot >= Some(covered), "its checkpoint").await;
                if known.is_ok() {
                    raft.trigger().purge_log(upto).await.ok();
                }
            }
        }
    }
}
