//! Stops a VM: ends its unit, and then releases its resources.

use blixard_core::host::reconcile::{Ended, Exit, StopCause};
use blixard_core::time::UnixMillis;
use blixard_model::unit::RunUnitName;
use blixard_model::{Epoch, VmId, chain};

use super::{Outcome, retry_later};
use crate::resource::{HostFailure, account, devices, network, secrets, switch, volumes};
use crate::{Host, console_tail, epoch_tombstone};

/// Stops a VM until none of its processes and network interfaces remain. `since` is when the run started.
pub(crate) async fn stop(host: Host, vm: VmId, cause: StopCause, since: UnixMillis) -> Outcome {
    let stopped = match &cause {
        StopCause::Ended(ended) => end_epoch(&host, &vm, ended.epoch).await,
        StopCause::Orphan | StopCause::Withdrawn | StopCause::Replaced => end_run(&host, &vm).await,
    };
    if let Err(HostFailure(error)) = stopped {
        tracing::warn!(%vm, error, "cannot stop VM; retrying");
        return retry_later().await;
    }
    tracing::info!(%vm, cause = describe(&cause), "stopped VM");
    if cause != StopCause::Replaced {
        volumes::release(&host, &vm).await;
    }
    let StopCause::Ended(mut ended) = cause else { return Outcome::Stopped };
    if !ended.was_requested() && !matches!(ended.exit, Exit::Succeeded | Exit::Unhealthy) {
        console_tail::append_to(&mut ended.reason, &host, &vm, since).await;
    }
    Outcome::Ended(ended)
}

/// Records on disk that the VM's epoch has ended (its tombstone), and stops the VM. If the write fails, the VM is still
/// stopped, but an error is returned.
pub(super) async fn end_epoch(host: &Host, vm: &VmId, epoch: Epoch) -> Result<(), HostFailure> {
    let marked = epoch_tombstone::end(host.files(), vm, epoch).await;
    end_run(host, vm).await?;
    marked.map_err(|error| {
        let dir = &host.layout.epochs_dir;
        HostFailure(format!("cannot write the tombstone for epoch {epoch} in {dir}: {}", chain(&error)))
    })
}

/// Stops a VM's unit until no process remains, and releases the resources that a replacement prepares again.
async fn end_run(host: &Host, vm: &VmId) -> Result<(), HostFailure> {
    host.units.stop(RunUnitName::of(vm)).await?;
    devices::release(host, vm).await?;
    account::release(host, vm).await;
    secrets::release(host, vm).await;
    switch::release(host, vm).await;
    network::release(host, vm).await
}

pub(super) fn describe(cause: &StopCause) -> &str {
    match cause {
        StopCause::Orphan => "the VM is not assigned to this host",
        StopCause::Withdrawn => "the VM should not run",
        StopCause::Replaced => "replaced by another generation or placement",
        StopCause::Ended(Ended { reason, .. }) => reason,
    }
}
