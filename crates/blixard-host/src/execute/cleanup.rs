//! Removes the files of a VM, and the resources that an earlier daemon may have left prepared.

use blixard_core::host::reconcile::VmFiles;
use blixard_model::{Epoch, VmId, VolumeName, chain};

use super::{Outcome, retry_later};
use crate::resource::{HostFailure, account, closure, devices, network, secrets, switch, volumes};
use crate::{Host, state_dir};

/// Removes the files of a VM that is being deleted.
pub(crate) async fn discard(host: Host, vm: VmId, epoch: Epoch) -> Outcome {
    release_devices(&host, &vm).await;
    if let Err(HostFailure(error)) = network::release(&host, &vm).await {
        tracing::warn!(%vm, error, "cannot remove the network interfaces of a deleted VM");
    }
    account::release(&host, &vm).await;
    secrets::release(&host, &vm).await;
    switch::release(&host, &vm).await;
    if let Err(HostFailure(error)) = remove_files(&host, &vm).await {
        tracing::warn!(%vm, error, "cannot remove the files of a deleted VM; retrying");
        return retry_later().await;
    }
    Outcome::Discarded { epoch }
}

async fn remove_files(host: &Host, vm: &VmId) -> Result<(), HostFailure> {
    state_dir::remove(host.files(), vm).await?;
    Ok(host.volumes.forget(vm.clone()).await?)
}

pub(crate) async fn delete_volume(host: Host, vm: VmId, volume: VolumeName, instance: Epoch) -> Outcome {
    if let Err(error) = host.volumes.delete(vm.clone(), volume.clone(), instance).await {
        tracing::warn!(%vm, %volume, error = chain(&error), "cannot delete a volume; retrying");
        return retry_later().await;
    }
    Outcome::VolumeDeleted { volume, instance }
}

/// Removes unneeded GC roots. For a VM that has left this host, also releases its resources, and removes the state
/// directory if it holds no files.
pub(crate) async fn clean(host: Host, vm: VmId, unneeded: VmFiles) -> Outcome {
    if unneeded.state_dir {
        if let Err(HostFailure(error)) = network::release(&host, &vm).await {
            tracing::warn!(%vm, error, "cannot remove the network interfaces of a VM that left this host");
        }
        release_devices(&host, &vm).await;
        volumes::release(&host, &vm).await;
        account::release(&host, &vm).await;
        secrets::release(&host, &vm).await;
        switch::release(&host, &vm).await;
        state_dir::remove_empty(host.files(), &vm).await;
    }
    for &generation in &unneeded.generations {
        closure::release(&host, &vm, generation).await;
    }
    Outcome::Cleaned(unneeded)
}

async fn release_devices(host: &Host, vm: &VmId) {
    if let Err(HostFailure(error)) = devices::release(host, vm).await {
        tracing::warn!(%vm, error, "cannot release the devices of a deleted VM");
    }
}
