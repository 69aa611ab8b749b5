//! Lets the hypervisor of a reserved epoch execute its guest, once a grant has assigned that epoch.

use std::time::Duration;

use blixard_core::ports::hypervisor::RunningGuest;
use blixard_model::{Epoch, VmId, chain};

use super::{Outcome, retry_later};
use crate::{Host, epoch_tombstone};

/// A hypervisor that has just restarted needs a moment to listen.
const ATTEMPTS: u32 = 100;
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);

/// The guest's link comes up when the host applies the network map.
pub(crate) async fn activate(host: Host, vm: VmId, epoch: Epoch) -> Outcome {
    // The mark comes first, so that a hypervisor that exits from now on is followed by an ordinary boot.
    if let Err(error) = epoch_tombstone::activate(host.files(), &vm, epoch).await {
        tracing::warn!(%vm, error = chain(&error), "cannot mark a reserved epoch as assigned; retrying");
        return retry_later().await;
    }
    let guest = RunningGuest { vm: vm.clone(), directory: host.layout.vm_state_dir(&vm) };
    for _ in 0..ATTEMPTS {
        match host.hypervisor.activate(guest.clone()).await {
            Ok(has_resumed) => {
                tracing::info!(%vm, %epoch, has_resumed, "activated a VM that has moved here");
                return Outcome::Activated { has_resumed };
            }
            Err(error) => tracing::debug!(%vm, %error, "cannot activate a hypervisor yet"),
        }
        tokio::time::sleep(ATTEMPT_DELAY).await;
    }
    tracing::warn!(%vm, %epoch, "the hypervisor of a VM that has moved here does not respond");
    Outcome::Activated { has_resumed: false }
}
