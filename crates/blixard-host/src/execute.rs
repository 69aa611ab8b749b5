//! Executes the host agent's actions on VMs. Each action runs as a separate task, and returns an [`Outcome`].

pub(crate) mod activate;
pub(crate) mod cleanup;
pub(crate) mod fetch;
pub(crate) mod shutdown;
pub(crate) mod start;
pub(crate) mod stop;
pub(crate) mod switch;
#[cfg(test)]
mod tests;

use std::time::Duration;

use blixard_core::host::reconcile::{Ended, VmFiles};
use blixard_model::lease_watchdog::LeaseName;
use blixard_model::{Epoch, GenerationNumber, VolumeName};
use tokio_util::sync::CancellationToken;

use crate::resource::closure::Rooted;

/// Delay after a failed action, before the VM is planned again.
const ACTION_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The outcome of an action that the host agent performed for a VM.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The VM's unit is running, or is about to be killed because its lease expired.
    Started { epoch: Epoch, generation: GenerationNumber, lease: Option<LeaseName> },
    /// The hypervisor of a reserved epoch may execute its guest. It has resumed one, or else runs or boots it anyway.
    Activated { has_resumed: bool },
    /// A switch has ended, and its record has the result.
    Switched,
    /// The VM's closure is not in the Nix store, so the VM was not started.
    Lacking { epoch: Epoch, generation: GenerationNumber },
    /// The closure is in the store and has a GC root.
    Fetched,
    /// The fetch of the VM's closure failed. The VM's placement (epoch) has not been ended yet.
    FetchFailed(Ended),
    /// The fetch was abandoned.
    FetchCancelled,
    /// The outcome of prefetching the next generation's closure.
    Prefetched(Result<Rooted, String>),
    /// The prefetch was abandoned.
    PrefetchCancelled,
    /// The VM's run ended or never began, and no process remains.
    Ended(Ended),
    /// The VM was stopped as requested, and no process remains.
    Stopped,
    /// The action failed, and the VM's state is unknown. The agent must query its systemd unit and decide again.
    Unknown,
    /// The VM's files were removed.
    Discarded { epoch: Epoch },
    /// The image of this instance of a volume was deleted.
    VolumeDeleted { volume: VolumeName, instance: Epoch },
    /// The removal of these files was attempted.
    Cleaned(VmFiles),
}

/// Ends a failed action, after a delay that keeps the agent from repeating it at once.
async fn retry_later() -> Outcome {
    tokio::time::sleep(ACTION_RETRY_DELAY).await;
    Outcome::Unknown
}

/// Runs work that needs no cleanup, and drops it when it is cancelled. Unlike with the token's `run_until_cancelled`,
/// the work takes no further step after that.
pub(crate) async fn unless_cancelled<T>(
    cancel: &CancellationToken,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        () = cancel.cancelled() => None,
        result = work => Some(result),
    }
}
