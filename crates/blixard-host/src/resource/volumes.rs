//! The images of a VM's volumes. Only ephemeral volumes end with a run.

use blixard_core::fencing::assignment::RunIntent;
use blixard_core::host::images::{images, rbd_order};
use blixard_core::model::Creation;
use blixard_core::vm::state::pending::RefusalReason;
use blixard_model::{Epoch, VmId, VolumeName, chain};

use super::HostFailure;
use crate::Host;

/// The volumes that are new in this placement of the VM.
pub(crate) struct NewVolumes {
    /// The volumes that this start created.
    pub(crate) created: Vec<VolumeName>,
    /// The volumes created by an earlier start whose outcome is unknown.
    pub(crate) found: Vec<VolumeName>,
}

/// Creates or grows the VM's images, and gives them to its account.
pub(crate) async fn prepare(
    host: &Host,
    vm: &VmId,
    epoch: Epoch,
    run: &RunIntent,
) -> Result<NewVolumes, HostFailure> {
    let images = images(epoch, run, &host.layout)?;
    let created = host.volumes.prepare(vm.clone(), run.spec.account.clone(), images).await?;
    // Skip volumes that an earlier placement of the VM reserved. They stay reserved even if this start fails.
    let new = run.volumes.iter().filter(|(_, instance)| {
        instance.rbd.is_none() && instance.epoch == epoch && instance.made == Creation::Reserved
    });
    let (created, found) = new.map(|(name, _)| name.clone()).partition(|name| created.contains(name));
    Ok(NewVolumes { created, found })
}

/// Starts a storage daemon for the VM's RBD volumes, in place of any earlier one.
pub(crate) async fn attach(
    host: &Host,
    vm: &VmId,
    epoch: Epoch,
    run: &RunIntent,
    is_leased: bool,
) -> Result<(), HostFailure> {
    let Some(order) = rbd_order((vm, epoch), run, &host.layout, is_leased)? else { return Ok(()) };
    let rbd = host.rbd.as_ref().ok_or_else(|| HostFailure::of_policy(RefusalReason::NoCeph))?;
    Ok(rbd.attach(order).await?)
}

/// Removes the VM's ephemeral volumes. A failure is retried at its next start or stop.
pub(crate) async fn release(host: &Host, vm: &VmId) {
    if let Err(error) = host.volumes.end(vm.clone()).await {
        tracing::warn!(%vm, error = chain(&error), "cannot remove an ephemeral volume");
    }
}

/// Removes the volumes created for a start that failed because of the host. The VM's next placement creates new
/// volumes, so each attempt would otherwise leave an image behind.
pub(crate) async fn remove_unused(host: &Host, vm: &VmId, epoch: Epoch, unused: Vec<VolumeName>) {
    for volume in unused {
        if let Err(error) = host.volumes.delete(vm.clone(), volume.clone(), epoch).await {
            tracing::error!(%vm, %volume, error = chain(&error), "cannot remove the unused volume of a failed start");
        }
    }
}
