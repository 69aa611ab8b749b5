//! Adapts a [`ReplicatedMachine`] and its checkpoints to openraft's state machine interface.
//!
//! Tracks the last applied entry, and orders applies, checkpoints and snapshot installs. The node stops if a command
//! cannot be applied or a checkpoint cannot be written. A checkpoint that fails for lack of space is skipped, because
//! the log may still fit.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;

use blixard_core::ports::consensus::{ApplyHalt, Checkpoint, ReplicatedMachine};
use blixard_model::chain;
use futures_util::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::alias::SnapshotOf;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use parking_lot::Mutex;

use crate::alive::Alive;
use crate::checkpoint::{CheckpointBody, CheckpointStore};
use crate::compaction::{Compaction, Purge};
use crate::offload::Offload;
use crate::stop::StopCause;
use crate::types::{Entry, LogId, Reply, SnapshotMeta, StoredMembership, TypeConfig, position};

/// The state machine and its last applied entry.
pub(crate) struct Machine {
    pub(crate) replicated: Arc<dyn ReplicatedMachine>,
    pub(crate) checkpoints: Arc<CheckpointStore>,
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    pub(crate) stop: StopCause,
    pub(crate) offload: Offload,
    pub(crate) compaction: Compaction,
    /// A guard that signals when the state machine has been dropped. Must be the last field, so that it is dropped
    /// last.
    pub(crate) alive: Alive,
}

impl Machine {
    /// Applies one command, and turns a panic into an error that stops the node. openraft does not monitor the apply
    /// task, so the node would keep leading with a partly applied command.
    fn apply_command(&self, id: LogId, command: &[u8]) -> Result<Vec<u8>, ApplyHalt> {
        let position = position(id);
        catch_unwind(AssertUnwindSafe(|| self.replicated.apply(position, command))).unwrap_or_else(|_| {
            Err(ApplyHalt { position, reason: "the state machine panicked, which is a bug".to_owned() })
        })
    }

    fn apply_entry(&mut self, entry: Entry) -> Result<Reply, io::Error> {
        let id = entry.log_id;
        let version = self.replicated.version();
        let reply = match entry.payload {
            EntryPayload::Blank => Reply::default(),
            EntryPayload::Normal(command) => match self.apply_command(id, &command.0) {
                Ok(outcome) => {
                    self.compaction.count(command.0.len());
                    if version != 0 && version != self.replicated.version() {
                        self.compaction.request_checkpoint();
                    }
                    Reply(outcome)
                }
                Err(halt) => return Err(self.stop.fail(&halt)),
            },
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(id), membership);
                Reply::default()
            }
        };
        self.applied = Some(id);
        Ok(reply)
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = CheckpointBody;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    /// Applies all given log entries before responding, so that proposers are not woken in between.
    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut entries = pin!(entries);
        let mut answers = Vec::new();
        let mut result = Ok(());
        while let Some(next) = entries.next().await {
            let applied = next.and_then(|(entry, responder)| Ok((self.apply_entry(entry)?, responder)));
            match applied {
                Ok((reply, Some(responder))) => answers.push((responder, reply)),
                Ok((_, None)) => {}
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
        }
        // Respond to the proposers of the entries that were applied, even if a later entry stopped the state machine.
        for (responder, reply) in answers {
            responder.send(reply);
        }
        result
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder {
        self.compaction.begun();
        CheckpointBuilder {
            meta: SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() },
            captured: Mutex::new(Some(self.replicated.checkpoint())),
            checkpoints: Arc::clone(&self.checkpoints),
            stop: self.stop.clone(),
            offload: self.offload.clone(),
            purge: self.compaction.purge(),
            alive: self.alive.clone(),
        }
    }

    /// Restores the state before saving it, so that an unreadable snapshot does not replace a readable checkpoint.
    async fn install_snapshot(&mut self, meta: &SnapshotMeta, body: CheckpointBody) -> Result<(), io::Error> {
        let replicated = Arc::clone(&self.replicated);
        let checkpoints = Arc::clone(&self.checkpoints);
        let stop = self.stop.clone();
        let alive = self.alive.clone();
        let saved_meta = meta.clone();
        let install = move || {
            let state = body.read().map_err(|error| stop.fail(&error))?;
            replicated.restore(&state).map_err(|error| stop.fail(&error))?;
            // Free the disk space of the received snapshot file before the checkpoint is written.
            drop(body);
            checkpoints.save(saved_meta, &state).map_err(|error| stop.fail(&error))?;
            drop(alive);
            Ok::<(), io::Error>(())
        };
        self.offload.run(install).await??;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, CheckpointBody>>, io::Error> {
        Ok(self.checkpoints.current())
    }
}

/// A captured copy of the replicated state, to be written as a checkpoint without delaying new log entries.
pub(crate) struct CheckpointBuilder {
    meta: SnapshotMeta,
    /// The closure that encodes the captured state. It is in a mutex because openraft wants the builder `Sync`, which
    /// the closure need not be.
    captured: Mutex<Option<Checkpoint>>,
    checkpoints: Arc<CheckpointStore>,
    stop: StopCause,
    offload: Offload,
    purge: Purge,
    alive: Alive,
}

impl RaftSnapshotBuilder<TypeConfig> for CheckpointBuilder {
    type SnapshotData = CheckpointBody;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, CheckpointBody>, io::Error> {
        let captured = self.captured.get_mut().take();
        let Some(encode) = captured else {
            return Err(io::Error::other("the checkpoint was already built"));
        };
        let meta = self.meta.clone();
        let checkpoints = Arc::clone(&self.checkpoints);
        let stop = self.stop.clone();
        let (purge, alive) = (self.purge.clone(), self.alive.clone());
        let build = move || {
            let saved = checkpoints.save_if_space(meta, &encode());
            if let Ok(saved) = &saved {
                purge.after(saved.meta.last_log_id);
            }
            drop((purge, alive));
            match saved {
                Err(error) if error.is_disk_full() => {
                    let error = chain(&error);
                    tracing::warn!(
                        error,
                        "cannot write a checkpoint, so the log keeps growing; free some disk space"
                    );
                    Ok(checkpoints.unchanged())
                }
                saved => saved.map_err(|error| stop.fail(&error)),
            }
        };
        self.offload.run(build).await?
    }
}
