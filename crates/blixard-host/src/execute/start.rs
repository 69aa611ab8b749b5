//! Starts a VM: prepares its resources in order, and then starts its unit.
//!
//! A cancellation takes effect only at the unit's start, because interrupting a preparation could orphan a `mkfs`.

mod unit;

use std::collections::BTreeSet;

use blixard_core::fencing::assignment::RunIntent;
use blixard_core::host::reconcile::{Ended, Exit, StopCause};
use blixard_core::host::shares::with_shares;
use blixard_core::host::unit::{UnitLease, reserved, run_unit};
use blixard_core::ports::units::UnitError;
use blixard_model::{Epoch, FailureReason, VmId, VolumeName, chain};
use tokio_util::sync::CancellationToken;

use super::stop::{end_epoch, stop};
use super::{Outcome, retry_later};
use crate::resource::closure::{self, Rooted};
use crate::resource::secrets::{self, SecretsError};
use crate::resource::volumes::{self, NewVolumes};
use crate::resource::{HostFailure, account, devices, network, switch};
use crate::{Host, console_tail, epoch_tombstone};

/// The parameters for starting a VM.
pub(crate) struct StartOrder {
    pub(crate) epoch: Epoch,
    pub(crate) run: RunIntent,
    /// The lease that the VM runs under.
    pub(crate) lease: Option<UnitLease>,
    pub(crate) cancel: CancellationToken,
    /// Whether the hypervisor only waits for the memory of a guest that moves here.
    pub(crate) is_reserved: bool,
}

/// The outcome of a VM start that did not fail.
#[derive(Debug, PartialEq, Eq)]
enum Attempt {
    Started,
    /// The closure is not in the store.
    Lacking,
    /// The VM's secrets cannot be fetched now, which is the fault of neither the VM nor the host.
    Postponed,
    /// The unit or the resources may need cleaning up.
    Cancelled,
}

/// Starts a VM, unless its epoch has ended. A failure ends the epoch.
pub(crate) async fn start(host: Host, vm: VmId, order: StartOrder) -> Outcome {
    let epoch = order.epoch;
    let generation = order.run.generation;
    let since = host.clock.wall();
    match epoch_tombstone::is_over(host.files(), &vm, epoch).await {
        Ok(false) => {}
        // An earlier daemon ended this placement (epoch) of the VM, and may already have reported that.
        Ok(true) => return stop(host, vm, StopCause::Ended(Ended::by_earlier_daemon(epoch)), since).await,
        Err(error) => {
            tracing::warn!(%vm, %epoch, error = chain(&error), "cannot read the epoch tombstone; retrying");
            return retry_later().await;
        }
    }
    let StartFailure { exit, reason, unused } = match try_start(&host, &vm, &order).await {
        Ok(Attempt::Started) => {
            tracing::info!(%vm, %epoch, %generation, "started VM");
            return Outcome::Started { epoch, generation, lease: order.lease.map(|lease| lease.name) };
        }
        Ok(Attempt::Lacking) => return Outcome::Lacking { epoch, generation },
        Ok(Attempt::Postponed) => return retry_later().await,
        // Do not end the VM's placement (epoch), because another generation may be wanted in it.
        Ok(Attempt::Cancelled) => return stop(host, vm, StopCause::Replaced, since).await,
        Err(failure) => failure,
    };
    tracing::warn!(%vm, %epoch, %generation, reason, "cannot start VM");
    // Clean up before reporting that the VM does not run. If the cleanup fails, the next query of the VM's systemd unit
    // determines its state.
    if let Err(HostFailure(error)) = end_epoch(&host, &vm, epoch).await {
        tracing::warn!(%vm, error, "cannot clean up after a failed start");
        return Outcome::Unknown;
    }
    volumes::release(&host, &vm).await;
    volumes::remove_unused(&host, &vm, epoch, unused).await;
    let mut reason = FailureReason::other(reason);
    console_tail::append_to(&mut reason, &host, &vm, since).await;
    Outcome::Ended(Ended { epoch, generation, exit, reason })
}

async fn try_start(host: &Host, vm: &VmId, order: &StartOrder) -> Result<Attempt, StartFailure> {
    let StartOrder { epoch, run, lease, cancel, is_reserved } = order;
    if closure::prepare(host, vm, run.generation, &run.closure).await? == Rooted::Missing {
        return Ok(Attempt::Lacking);
    }
    match secrets::prepare(host, vm, run).await {
        Err(SecretsError::Unavailable(reason)) => {
            tracing::warn!(%vm, reason, "cannot fetch the VM's secrets; retrying");
            return Ok(Attempt::Postponed);
        }
        result => result.map_err(HostFailure::from)?,
    }
    switch::prepare(host, vm, run).await?;
    let run = &account::prepare(host, vm, run).await?;
    let mut unit = run_unit(vm, *epoch, run, &host.layout, lease.as_ref());
    network::prepare(host, vm, run, &mut unit).await?;
    if *is_reserved {
        unit = reserved(unit, vm, run, &host.layout);
    } else {
        network::await_rules(host, vm, run).await?;
    }
    unit = with_shares(unit, vm, run, &host.layout).map_err(HostFailure::of_policy)?;
    unit.devices.extend(devices::prepare(host, vm, &run.spec).await?);
    let shares = run.spec.shares.iter().filter(|share| !share.is_store()).map(|share| &share.source);
    let paths: BTreeSet<_> =
        shares.chain(&unit.writable).filter(|path| path.starts_with('/')).cloned().collect();
    tokio::select! {
        biased;
        started = host.units.start_host_units(vm.clone(), paths.into_iter().collect()) => started.map_err(HostFailure::from)?,
        () = cancel.cancelled() => return Ok(Attempt::Cancelled),
    }
    volumes::attach(host, vm, *epoch, run, lease.is_some()).await?;
    let new_volumes = volumes::prepare(host, vm, *epoch, run).await?;
    let started = unit::start(host.units.as_ref(), unit, cancel).await;
    started.map_err(|error| StartFailure::of_unit(&error, new_volumes))
}

/// Why a VM failed to start.
struct StartFailure {
    /// Whether the host or the VM is at fault.
    exit: Exit,
    reason: String,
    /// Volumes to remove, because they were created for this failed start of the VM and never used.
    unused: Vec<VolumeName>,
}

impl From<HostFailure> for StartFailure {
    fn from(HostFailure(reason): HostFailure) -> Self {
        Self { exit: Exit::HostFailed, reason, unused: Vec::new() }
    }
}

impl StartFailure {
    /// The unit failed to start after the volumes were created. After a host failure, the servers forget the new
    /// volumes and may place the VM anywhere. So if a new volume must be kept, this counts as a failure of the VM,
    /// which keeps it on this host.
    fn of_unit(error: &UnitError, new: NewVolumes) -> Self {
        let has_new = !new.created.is_empty() || !new.found.is_empty();
        let is_vm_failure = match error {
            // It is unknown what systemd did after the D-Bus connection was lost. After a companion's failure, the unit
            // never started.
            UnitError::Unreachable { .. } | UnitError::Companion { .. } => has_new,
            // The unit never started, because the lease watchdog failed.
            UnitError::Job { result, .. } if result == "dependency" => has_new,
            // Any other failed systemd job has run some of the VM's code.
            UnitError::Job { .. } => true,
            _ => !new.found.is_empty(),
        };
        let reason = chain(error);
        if is_vm_failure {
            Self { exit: Exit::Failed, reason, unused: Vec::new() }
        } else {
            Self { exit: Exit::HostFailed, reason, unused: new.created }
        }
    }
}
