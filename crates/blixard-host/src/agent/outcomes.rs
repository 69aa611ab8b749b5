//! Records the outcome of an action in the VM's slot.

use blixard_core::host::reconcile::{Action, PrefetchOutcome, Started, StopCause, Work};
use blixard_core::model::{REASON_MAX_BYTES, cut_reason};
use blixard_model::VmId;
use tokio::task::JoinError;

use super::Agent;
use super::slot::Task;
use crate::execute::Outcome;
use crate::resource::closure::Rooted;

impl Agent {
    /// Handles all finished actions, so that one plan covers them.
    pub(super) fn on_outcomes(&mut self, first: Result<(VmId, Outcome), JoinError>) {
        let mut next = Some(first);
        while let Some(result) = next {
            match result {
                Ok((vm, outcome)) => self.on_outcome(vm, outcome),
                Err(error) if error.is_cancelled() => {}
                Err(error) => tracing::error!(%error, "a host agent action panicked"),
            }
            next = self.actions.try_join_next();
        }
    }

    fn on_outcome(&mut self, vm: VmId, outcome: Outcome) {
        self.traces.on_outcome(&vm, &outcome, self.gate.assignments());
        let now = self.host.clock.boot();
        let slot = self.slot(&vm);
        match outcome {
            Outcome::Started { epoch, generation, lease } => {
                slot.memory.running = Some(Started { epoch, generation, at: now });
                self.check_lease_after_start(&vm, epoch, lease.as_ref());
                self.finish(vm);
            }
            Outcome::Activated { has_resumed } => {
                slot.memory.record_activation(has_resumed, now);
                self.finish(vm);
            }
            Outcome::Switched => {
                slot.memory.record_switch(now);
                self.finish(vm);
            }
            Outcome::Lacking { epoch, generation } => {
                slot.memory.lacking = Some((epoch, generation));
                self.finish(vm);
            }
            Outcome::Fetched => {
                slot.end(Task::Fetch);
                slot.memory.lacking = None;
                self.finish(vm);
            }
            Outcome::FetchFailed(ended) => {
                slot.end(Task::Fetch);
                // Stop the VM anyway: an earlier daemon may have requested a start that systemd has not executed yet.
                self.begin(&vm, Action::Stop(StopCause::Ended(ended)), now);
            }
            Outcome::FetchCancelled => {
                slot.end(Task::Fetch);
                slot.memory.work = Work::Idle;
            }
            Outcome::Prefetched(result) => {
                slot.end(Task::Prefetch);
                // The record always exists, because a prefetch makes the VM busy.
                if let Some(prefetch) = &mut slot.memory.prefetch {
                    prefetch.outcome = Some(match result {
                        Ok(Rooted::Yes) => PrefetchOutcome::Ready,
                        Ok(Rooted::Missing) => PrefetchOutcome::Lacking,
                        Err(reason) => {
                            PrefetchOutcome::Failed { reason: cut_reason(&reason).to_owned(), at: now }
                        }
                    });
                }
            }
            Outcome::PrefetchCancelled => {
                slot.end(Task::Prefetch);
                slot.memory.prefetch = None;
            }
            Outcome::Ended(mut ended) => {
                // Truncate the VM's exit reason now, so that it equals the reason that the leader acknowledges.
                ended.reason = ended.reason.truncated(REASON_MAX_BYTES);
                slot.started_at = None;
                slot.memory.running = None;
                slot.memory.lacking = None;
                slot.memory.ended = Some(ended);
                self.finish(vm);
            }
            Outcome::Stopped => {
                slot.started_at = None;
                slot.memory.running = None;
                self.finish(vm);
            }
            Outcome::Unknown => self.finish(vm),
            Outcome::Discarded { epoch } => {
                slot.files.state_dir = false;
                slot.memory.discarded = Some(epoch);
                slot.memory.work = Work::Idle;
            }
            Outcome::VolumeDeleted { volume, instance } => {
                // The VM's state directory may be empty now. The next plan removes it if the VM no longer exists.
                slot.files.state_dir = true;
                slot.memory.deleted.insert((volume, instance));
                slot.memory.work = Work::Idle;
            }
            Outcome::Cleaned(removed) => {
                slot.files.state_dir &= !removed.state_dir;
                // Also forget GC roots that could not be removed, so that the VM is not blocked. The next sweep finds
                // them.
                slot.files.generations.retain(|generation| !removed.generations.contains(generation));
                slot.memory.work = Work::Idle;
            }
        }
    }

    /// Ends an action that may have changed the VM's unit. The VM stays busy until the unit has been observed.
    fn finish(&mut self, vm: VmId) {
        let slot = self.slot(&vm);
        slot.end(Task::Start);
        slot.end(Task::Shutdown);
        self.observation.finish(vm);
    }
}
