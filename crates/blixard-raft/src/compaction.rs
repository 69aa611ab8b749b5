//! What keeps the log short: checkpoints when enough was applied, and how much of the log before one goes.
//!
//! Owns both numbers, in entries and in bytes: an entry has a hundred bytes or almost a mebibyte. Refuses to know how
//! openraft does it, which it is asked to by [`follow`]. What is left of the log spares a follower that is a little
//! behind the whole state; one that needs more is sent a checkpoint.

use std::sync::Arc;

use openraft::Raft;
use tokio::sync::{Notify, mpsc};

use crate::log::LogEngine;
use crate::machine::Machine;
use crate::options::RaftOptions;
use crate::types::{LogId, TypeConfig};

/// More is never under way: one checkpoint, and the purge after the one before.
const ASKED_AT_ONCE: usize = 4;

/// What the node is asked to do.
#[derive(Debug)]
pub(crate) enum Due {
    Checkpoint,
    /// Nothing up to this entry is needed, now that a checkpoint covers the log up to that one.
    Purge {
        upto: u64,
        covered: LogId,
    },
}

/// Counts what was applied since the last checkpoint, and says when that is too much.
#[derive(Debug)]
pub(crate) struct Compaction {
    limit: u64,
    bytes: u64,
    purge: Purge,
}

/// Says after a checkpoint what of the log is to go.
#[derive(Debug, Clone)]
pub(crate) struct Purge {
    engine: Arc<dyn LogEngine>,
    keep_entries: u64,
    keep_bytes: u64,
    said: mpsc::Sender<Due>,
}

impl Compaction {
    /// With the side that hears it.
    pub(crate) fn new(options: &RaftOptions, engine: Arc<dyn LogEngine>) -> (Self, mpsc::Receiver<Due>) {
        let (said, heard) = mpsc::channel(ASKED_AT_ONCE);
        let (keep_entries, keep_bytes) = (options.keep_entries, options.keep_bytes);
        let purge = Purge { engine, keep_entries, keep_bytes, said };
        (Self { limit: options.checkpoint_bytes, bytes: 0, purge }, heard)
    }

    pub(crate) fn count(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        if self.bytes >= self.limit {
            self.bytes = 0;
            // One that is not heard yet is enough.
            self.purge.said.try_send(Due::Checkpoint).ok();
        }
    }

    pub(crate) fn begun(&mut self) {
        self.bytes = 0;
    }

    pub(crate) fn purge(&self) -> Purge {
        self.purge.clone()
    }
}

impl Purge {
    /// A checkpoint covers the log up to this entry, and is durable.
    pub(crate) fn after(&self, covered: Option<LogId>) {
        let Some(covered) = covered else { return };
        let end = covered.index + 1;
        let begin = self.engine.last_within(end.saturating_sub(self.keep_entries)..end, self.keep_bytes);
        if let Some(upto) = begin.checked_sub(1) {
            // If it is not heard, the next one says more.
            self.said.try_send(Due::Purge { upto, covered }).ok();
        }
    }
}

/// Has it done, until the machine is gone. A checkpoint is also due when the last one is `unreadable`: a follower that
/// needs it would wait until the next, which on a quiet cluster is months away.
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
        // Who has stopped needs neither.
        match due {
            Due::Checkpoint => drop(raft.trigger().snapshot().await),
            Due::Purge { upto, covered } => {
                // openraft purges nothing that is in no checkpoint, and hears of this one only now.
                let known =
                    raft.wait(None).metrics(|now| now.snapshot >= Some(covered), "its checkpoint").await;
                if known.is_ok() {
                    raft.trigger().purge_log(upto).await.ok();
                }
            }
        }
    }
}
