//! Replaces one generation with the next on the same host. The new closure is fetched and rooted before the old guest
//! is stopped, so the downtime does not include the transfer.
//!
//! A prefetch does not affect the VM and runs concurrently with other actions on it. If it fails, the old generation
//! keeps running, the host reports the error, and the prefetch is retried.

use blixard_model::{Epoch, GenerationNumber};

use super::{Action, Step, VmMemory, is_wanted, report_then};
use crate::fencing::assignment::{Assignment, RunIntent};
use crate::model::VmReport;
use crate::ports::units::ObservedUnit;
use crate::time::BootMillis;

/// Delay before a failed prefetch of a VM's closure is retried. The fetch has already made several attempts.
const RETRY_AFTER_MS: u64 = 30_000;

/// The download of the closure for a VM's next generation, before the VM switches to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prefetch {
    pub epoch: Epoch,
    pub generation: GenerationNumber,
    /// The result of prefetching the VM's next closure, or `None` while that is in progress.
    pub outcome: Option<PrefetchOutcome>,
}

/// The result of fetching a closure before its VM needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PrefetchOutcome {
    /// The closure is in the Nix store and has a GC root.
    Ready,
    /// The VM's closure is not in the Nix store, and no fetch was attempted.
    Lacking,
    /// The closure could not be fetched.
    Failed { reason: String, at: BootMillis },
}

impl Prefetch {
    pub(super) fn is_for(&self, epoch: Epoch, generation: GenerationNumber) -> bool {
        self.epoch == epoch && self.generation == generation
    }

    /// Whether the prefetch of the VM's next closure is still in progress.
    pub fn is_under_way(&self) -> bool {
        self.outcome.is_none()
    }

    /// Whether the prefetch of a VM's next generation is in progress but no longer needed: another generation is
    /// wanted, or no old generation is running.
    pub(super) fn is_obsolete(&self, assignment: Option<&Assignment>, unit: Option<&ObservedUnit>) -> bool {
        let runs = unit.is_some_and(|unit| unit.epoch == Some(self.epoch) && unit.is_up());
        self.is_under_way() && !(runs && is_wanted(assignment, self.epoch, self.generation))
    }
}

/// Plans the next step for a VM that still runs an older generation in its current placement. That is `replace` as soon as
/// the new one can start.
pub(super) fn then(
    epoch: Epoch,
    run: &RunIntent,
    memory: &VmMemory,
    now: BootMillis,
    replace: impl FnOnce() -> Step,
) -> Step {
    let generation = run.generation;
    let begin = |fetch| Step::Do(Action::Prefetch { epoch, wanted: Box::new(run.wanted()), fetch });
    let preparing = |last_error| VmReport::Preparing { generation, last_error };
    let Some(prefetch) = &memory.prefetch else { return begin(false) };
    match &prefetch.outcome {
        // Wait for the closure prefetch, even a cancelled one, so that a VM never has two at once.
        None => Step::Wait(None),
        Some(_) if !prefetch.is_for(epoch, generation) => begin(false),
        Some(PrefetchOutcome::Ready) => replace(),
        Some(PrefetchOutcome::Lacking) => report_then(memory, epoch, preparing(None), || begin(true)),
        Some(PrefetchOutcome::Failed { reason, at }) => {
            report_then(memory, epoch, preparing(Some(reason.clone())), || retry(*at, now, || begin(true)))
        }
    }
}

/// Repeats a failed prefetch once its retry delay has passed.
pub(super) fn retry(failed_at: BootMillis, now: BootMillis, fetch: impl FnOnce() -> Step) -> Step {
    if now.since(failed_at) >= RETRY_AFTER_MS {
        fetch()
    } else {
        Step::Wait(Some(BootMillis(failed_at.0.saturating_add(RETRY_AFTER_MS))))
    }
}
