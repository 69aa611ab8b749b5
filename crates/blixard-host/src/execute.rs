//! Executes the host agent's actions on VMs, such as start, stop and cleanup. Each action runs as a separate task.

pub(crate) mod shutdown;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use blixard_core::fencing::assignment::RunIntent;
use blixard_core::host::attach;
use blixard_core::host::images::images;
use blixard_core::host::reconcile::{Ended, Exit, StopCause};
use blixard_core::host::shares::with_shares;
use blixard_core::host::unit::{UnitLease, run_unit, taps};
use blixard_core::model::{Creation, offers};
use blixard_core::ports::nix::Sharing;
use blixard_core::ports::units::{TransientUnit, UnitError};
use blixard_core::store::gc_roots::{RootName, build_of, generation_root};
use blixard_core::time::UnixMillis;
use blixard_types::lease_watchdog::LeaseName;
use blixard_types::unit::RunUnitName;
use blixard_types::{ClosureRef, Epoch, GenerationNumber, StorePath, VmId, VolumeName, chain};
use tokio::sync::watch;

use crate::cancel_start::{self, StartOutcome, Wanted};
use crate::secrets::{self, SecretsError};
use crate::{Host, account, closure_check, console_tail, epoch_tombstone, state_dir};

/// Delay after a failed action, before the VM is planned again.
const ACTION_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The outcome of an action that the host agent performed for a VM.
#[derive(Debug)]
pub(crate) enum Done {
    /// The VM's unit is running, or is about to be killed because its lease expired.
    Started {
        vm: VmId,
        epoch: Epoch,
        generation: GenerationNumber,
        under: Option<LeaseName>,
    },
    /// The VM's closure is not in the Nix store, so the VM was not started.
    Lacking {
        vm: VmId,
        epoch: Epoch,
        generation: GenerationNumber,
    },
    /// The closure is in the store and has a GC root.
    Fetched {
        vm: VmId,
    },
    /// The fetch of the VM's closure failed. The VM's placement (epoch) has not been ended yet.
    NotFetched {
        vm: VmId,
        ended: Ended,
    },
    /// The outcome of prefetching the next generation's closure.
    Prepared {
        vm: VmId,
        outcome: Result<Rooted, String>,
    },
    /// The VM's run ended or never began, and no process remains.
    Ended {
        vm: VmId,
        ended: Ended,
    },
    /// The VM was stopped as requested, and no process remains.
    Stopped {
        vm: VmId,
    },
    /// The action failed, and the VM's state is unknown. The agent must query its systemd unit and decide again.
    Unknown {
        vm: VmId,
    },
    /// The VM's files were removed.
    Discarded {
        vm: VmId,
        epoch: Epoch,
    },
    VolumeDeleted {
        vm: VmId,
        volume: VolumeName,
        instance: Epoch,
    },
    /// Removal was attempted for the GC roots of these generations, and for the state directory if requested.
    Cleaned {
        vm: VmId,
        generations: BTreeSet<GenerationNumber>,
        state_dir: bool,
    },
}

/// The parameters for starting a VM.
pub(crate) struct StartOrder {
    pub(crate) epoch: Epoch,
    pub(crate) run: RunIntent,
    /// The lease that the VM runs under.
    pub(crate) lease: Option<UnitLease>,
    pub(crate) wanted: watch::Receiver<Wanted>,
}

/// Adds the GC root for a VM generation's closure, and starts the VM.
pub(crate) async fn start(host: Host, vm: VmId, order: StartOrder) -> Done {
    let (epoch, generation, since) = (order.epoch, order.run.generation, host.clock.wall());
    match epoch_tombstone::is_over(host.files(), &vm, epoch).await {
        Ok(false) => {}
        Ok(true) => {
            // An earlier daemon ended this placement (epoch) of the VM, and may already have reported that.
            return stop(host, vm, StopCause::Ended(Ended::by_earlier_daemon(epoch)), since).await;
        }
        Err(error) => {
            tracing::warn!(%vm, %epoch, error = chain(&error), "cannot read the epoch tombstone; retrying");
            tokio::time::sleep(ACTION_RETRY_DELAY).await;
            return Done::Unknown { vm };
        }
    }
    let failure = match try_start(&host, &vm, &order).await {
        Ok(Attempt::Started) => {
            let under = order.lease.map(|lease| lease.name);
            return Done::Started { vm, epoch, generation, under };
        }
        Ok(Attempt::Lacking) => return Done::Lacking { vm, epoch, generation },
        Ok(Attempt::Postponed) => {
            tokio::time::sleep(ACTION_RETRY_DELAY).await;
            return Done::Unknown { vm };
        }
        // Do not end the VM's placement (epoch), because another generation may be wanted in it.
        Ok(Attempt::Cancelled) => return stop(host, vm, StopCause::Replaced, since).await,
        Err(failure) => failure,
    };
    let Failure { exit, reason, made } = failure;
    tracing::warn!(%vm, %epoch, %generation, reason, "cannot start VM");
    // Clean up before reporting that the VM does not run. If the cleanup fails, the next query of the VM's systemd unit
    // determines its state.
    match end_epoch(&host, &vm, epoch).await {
        Ok(()) => {
            end_volumes(&host, &vm).await;
            remove_new_volumes(&host, &vm, epoch, made).await;
            let reason = console_tail::append_to(reason, &host, &vm, since).await;
            Done::Ended { vm, ended: Ended { epoch, generation, exit, reason } }
        }
        Err(error) => {
            tracing::warn!(%vm, error, "cannot clean up after a failed start");
            Done::Unknown { vm }
        }
    }
}

/// Removes a VM's ephemeral volumes. A failure is retried at its next start or stop.
async fn end_volumes(host: &Host, vm: &VmId) {
    if let Err(error) = host.volumes.end(vm.clone()).await {
        tracing::warn!(%vm, error = chain(&error), "cannot remove an ephemeral volume");
    }
}

/// Removes the volumes created for a start that failed because of the host. The VM's next placement creates new
/// volumes, so each attempt would otherwise leave an image behind.
async fn remove_new_volumes(host: &Host, vm: &VmId, epoch: Epoch, made: Vec<VolumeName>) {
    for volume in made {
        if let Err(error) = host.volumes.delete(vm.clone(), volume.clone(), epoch).await {
            tracing::error!(%vm, %volume, error = chain(&error), "cannot remove the unused volume of a failed start");
        }
    }
}

/// Records on disk that the VM's epoch has ended (its tombstone), and stops the VM. If the write fails, the VM is still
/// stopped, but an error is returned.
async fn end_epoch(host: &Host, vm: &VmId, epoch: Epoch) -> Result<(), String> {
    let marked = epoch_tombstone::end(host.files(), vm, epoch).await;
    end(host, vm).await?;
    marked.map_err(|error| {
        let (dir, error) = (&host.layout.epochs_dir, chain(&error));
        format!("cannot write the tombstone for epoch {epoch} in {dir}: {error}")
    })
}

/// Stops a VM's unit until no process remains, then releases its devices, account and network interfaces.
async fn end(host: &Host, vm: &VmId) -> Result<(), String> {
    host.units.stop(RunUnitName::of(vm)).await.map_err(|error| chain(&error))?;
    host.devices.release(vm.clone()).await.map_err(|error| chain(&error))?;
    account::close(host, vm).await;
    secrets::remove(host, vm).await;
    host.networks.remove(vm.clone()).await.map_err(|error| chain(&error))
}

/// Why a VM failed to start.
struct Failure {
    /// Whether the host or the VM is at fault.
    exit: Exit,
    reason: String,
    /// Volumes to remove, because they were created for this failed start of the VM and never used.
    made: Vec<VolumeName>,
}

/// The volumes that are new in this placement of the VM.
struct NewDisks {
    /// The volumes that this start of the VM created.
    made: Vec<VolumeName>,
    /// The volumes created by an earlier start of the VM whose outcome is unknown.
    found: Vec<VolumeName>,
}

impl NewDisks {
    fn of(StartOrder { epoch, run, .. }: &StartOrder, made: &[VolumeName]) -> Self {
        // Skip volumes that an earlier placement of the VM reserved. They stay reserved even if this start fails.
        let new = run
            .volumes
            .iter()
            .filter(|(_, instance)| (instance.epoch, instance.made) == (*epoch, Creation::Reserved));
        let (made, found) = new.map(|(name, _)| name.clone()).partition(|name| made.contains(name));
        Self { made, found }
    }

    fn any(&self) -> bool {
        !self.made.is_empty() || !self.found.is_empty()
    }
}

impl Failure {
    fn host_failed(reason: String) -> Self {
        Self { exit: Exit::HostFailed, reason, made: Vec::new() }
    }

    /// The host's policy does not allow something that the VM requests.
    fn of_policy(error: &dyn Display) -> Self {
        Self::host_failed(error.to_string())
    }

    /// The host failed before any of the VM's code ran.
    fn of_host(error: &(dyn std::error::Error + 'static)) -> Self {
        Self::host_failed(chain(error))
    }

    /// The unit failed to start after the volumes were created. After a host failure, the servers forget the new
    /// volumes and may place the VM anywhere. So if a new volume must be kept, this counts as a failure of the VM,
    /// which keeps it on this host.
    fn of_unit(error: &UnitError, new: NewDisks) -> Self {
        let host_failed = Self::host_failed(chain(error));
        let fails = match error {
            // It is unknown what systemd did after the D-Bus connection was lost.
            UnitError::Unreachable { .. } => new.any(),
            // The unit never started, because its shares or the lease watchdog failed.
            UnitError::Job { result, .. } if result == "dependency" => new.any(),
            // Any other failed systemd job has run some of the VM's code.
            UnitError::Job { .. } => true,
            _ => !new.found.is_empty(),
        };
        if fails {
            Self { exit: Exit::Failed, ..host_failed }
        } else {
            Self { made: new.made, ..host_failed }
        }
    }
}

/// The outcome of a VM start that did not fail.
enum Attempt {
    Started,
    Lacking,
    /// The VM's secrets cannot be fetched now, which is the fault of neither the VM nor the host.
    Postponed,
    Cancelled,
}

async fn try_start(host: &Host, vm: &VmId, order: &StartOrder) -> Result<Attempt, Failure> {
    let StartOrder { epoch, run, lease, wanted } = order;
    let kept = keep(host, vm, run.generation, &run.closure).await;
    if kept.map_err(Failure::host_failed)? == Rooted::NotThere {
        return Ok(Attempt::Lacking);
    }
    match secrets::provide(host, vm, run).await {
        Err(SecretsError::Unavailable(reason)) => {
            tracing::warn!(%vm, reason, "cannot fetch the VM's secrets; retrying");
            return Ok(Attempt::Postponed);
        }
        provided => provided.map_err(|error| Failure::of_host(&error))?,
    }
    let run = &account::given(host, vm, run).await.map_err(|error| Failure::of_host(&error))?;
    let tap_removals = make_taps(host, vm, run).await?;
    let namespace = attach::namespace(vm, &run.spec, run.network, host.network.lan());
    let namespace = namespace.map_err(|error| Failure::of_policy(&error))?;
    host.network.await_rules(vm, run.network).await.map_err(|error| Failure::of_host(&error))?;
    let unit =
        TransientUnit { tap_removals, namespace, ..run_unit(vm, *epoch, run, &host.layout, lease.as_ref()) };
    let mut unit = with_shares(unit, vm, run, &host.layout).map_err(|error| Failure::of_policy(&error))?;
    unit.devices.extend(devices(host, vm, run).await?);
    let images = images(*epoch, run, &host.layout).map_err(|error| Failure::of_host(&error))?;
    let made = host.volumes.prepare(vm.clone(), run.spec.account.clone(), images).await;
    let new = NewDisks::of(order, &made.map_err(|error| Failure::of_host(&error))?);
    let begun = cancel_start::start(host.units.as_ref(), unit, wanted.clone()).await;
    if begun.map_err(|error| Failure::of_unit(&error, new))? == StartOutcome::Cancelled {
        return Ok(Attempt::Cancelled);
    }
    tracing::info!(%vm, %epoch, generation = %run.generation, "started VM");
    Ok(Attempt::Started)
}

/// Creates a VM's tap devices, and returns the command that removes each.
async fn make_taps(host: &Host, vm: &VmId, run: &RunIntent) -> Result<Vec<Vec<String>>, Failure> {
    let taps = taps(&run.spec, host.layout.bridge.as_deref());
    if !taps.is_empty() || attach::has_tap(&run.spec) {
        // Wait for the systemd units of the VM's previous run, which may still remove tap devices with these names.
        host.units.stop(RunUnitName::of(vm)).await.map_err(|error| Failure::of_host(&error))?;
    }
    let removals = taps.iter().map(|tap| host.networks.removal(tap)).collect();
    host.networks.prepare(vm.clone(), taps).await.map_err(|error| Failure::of_host(&error))?;
    Ok(removals)
}

/// Prepares the VM's passthrough devices, and returns the device files that the hypervisor opens.
async fn devices(host: &Host, vm: &VmId, run: &RunIntent) -> Result<Vec<String>, Failure> {
    let (given, spec) = (&host.hello.facts.policy.devices, &run.spec);
    offers(given, &spec.devices).map_err(|error| Failure::of_policy(&error))?;
    let handed = host.devices.prepare(vm.clone(), spec.account.clone(), spec.devices.clone()).await;
    handed.map_err(|error| Failure::of_host(&error))
}

/// Whether a closure got its GC root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rooted {
    /// The closure stays in the Nix store while its GC root exists.
    Yes,
    /// The closure is not in the store.
    NotThere,
}

/// Adds the GC root of a generation, if its closure is in the store.
pub(crate) async fn keep(
    host: &Host,
    vm: &VmId,
    generation: GenerationNumber,
    closure: &ClosureRef,
) -> Result<Rooted, String> {
    let (root, path) = (generation_root(vm, generation), &closure.root);
    // Fast path for a GC root that already exists. Listing all roots for each of hundreds of VMs is slow.
    let own = host.store.share_root(root.clone(), path.clone(), root.clone()).await;
    if own.map_err(|error| chain(&error))? == Sharing::Shared {
        return Ok(Rooted::Yes);
    }
    for existing in builder_roots(host, vm, path).await? {
        let shared = host.store.share_root(root.clone(), path.clone(), existing).await;
        if shared.map_err(|error| chain(&error))? == Sharing::Shared {
            return Ok(Rooted::Yes);
        }
    }
    // Check for a missing closure before adding its GC root, because that is the only failure that a fetch can fix.
    let missing = host.store.missing(vec![path.clone()]).await.map_err(|error| chain(&error))?;
    if !missing.is_empty() {
        return Ok(Rooted::NotThere);
    }
    // Compare the closure with the builder's once per generation, and concurrently, so that the VM starts no later.
    let compare = closure_check::report_difference(host.store.as_ref(), vm, closure);
    let (added, ()) = tokio::join!(host.store.add_root(root, path.clone()), compare);
    added.map_err(|error| chain(&error))?;
    Ok(Rooted::Yes)
}

/// The builder's GC roots for this path and VM, if it was built on this node. They exist from before the generation is
/// proposed until it is forgotten.
async fn builder_roots(host: &Host, vm: &VmId, path: &StorePath) -> Result<Vec<RootName>, String> {
    let roots = host.store.roots().await.map_err(|error| chain(&error))?;
    let holds = |(root, target): (RootName, StorePath)| {
        let own = target == *path && build_of(&root).is_some_and(|(_, of)| of == *vm);
        own.then_some(root)
    };
    Ok(roots.into_iter().filter_map(holds).collect())
}

/// Stops a VM until none of its processes and network interfaces remain. `since` is when the run started.
pub(crate) async fn stop(host: Host, vm: VmId, cause: StopCause, since: UnixMillis) -> Done {
    let gone = match &cause {
        StopCause::Ended(ended) => end_epoch(&host, &vm, ended.epoch).await,
        StopCause::Orphan | StopCause::Withdrawn | StopCause::Replaced => end(&host, &vm).await,
    };
    if let Err(error) = gone {
        tracing::warn!(%vm, error, "cannot stop VM; retrying");
        tokio::time::sleep(ACTION_RETRY_DELAY).await;
        return Done::Unknown { vm };
    }
    tracing::info!(%vm, cause = describe(&cause), "stopped VM");
    if cause != StopCause::Replaced {
        end_volumes(&host, &vm).await;
    }
    match cause {
        StopCause::Ended(ended)
            if ended.was_requested() || matches!(ended.exit, Exit::Succeeded | Exit::Unhealthy) =>
        {
            Done::Ended { vm, ended }
        }
        StopCause::Ended(mut ended) => {
            ended.reason = console_tail::append_to(ended.reason, &host, &vm, since).await;
            Done::Ended { vm, ended }
        }
        StopCause::Orphan | StopCause::Withdrawn | StopCause::Replaced => Done::Stopped { vm },
    }
}

fn describe(cause: &StopCause) -> &str {
    match cause {
        StopCause::Orphan => "the VM is not assigned to this host",
        StopCause::Withdrawn => "the VM should not run",
        StopCause::Replaced => "replaced by another generation or placement",
        StopCause::Ended(Ended { reason, .. }) => reason,
    }
}

/// Releases devices that an earlier daemon may have left assigned to a deleted VM.
async fn release_devices(host: &Host, vm: &VmId) {
    if let Err(error) = host.devices.release(vm.clone()).await {
        tracing::warn!(%vm, error = chain(&error), "cannot release the devices of a deleted VM");
    }
}

/// Removes the files of a VM that is being deleted.
pub(crate) async fn discard(host: Host, vm: VmId, epoch: Epoch) -> Done {
    release_devices(&host, &vm).await;
    if let Err(error) = host.networks.remove(vm.clone()).await {
        tracing::warn!(%vm, error = chain(&error), "cannot remove the network interfaces of a deleted VM");
    }
    account::close(&host, &vm).await;
    secrets::remove(&host, &vm).await;
    let removed = match state_dir::remove(host.files(), &vm).await {
        Ok(()) => host.volumes.forget(vm.clone()).await.map_err(|error| chain(&error)),
        Err(error) => Err(chain(&error)),
    };
    match removed {
        Ok(()) => Done::Discarded { vm, epoch },
        Err(error) => {
            tracing::warn!(%vm, error, "cannot remove the files of a deleted VM; retrying");
            tokio::time::sleep(ACTION_RETRY_DELAY).await;
            Done::Unknown { vm }
        }
    }
}

pub(crate) async fn delete_volume(host: Host, vm: VmId, volume: VolumeName, instance: Epoch) -> Done {
    match host.volumes.delete(vm.clone(), volume.clone(), instance).await {
        Ok(()) => Done::VolumeDeleted { vm, volume, instance },
        Err(error) => {
            tracing::warn!(%vm, %volume, error = chain(&error), "cannot delete a volume; retrying");
            tokio::time::sleep(ACTION_RETRY_DELAY).await;
            Done::Unknown { vm }
        }
    }
}

/// Removes unneeded GC roots. The next periodic scan finds any that could not be removed.
///
/// For a VM that has left this host, also removes what an earlier daemon may have left: network interfaces, and the
/// state directory if it holds no files.
pub(crate) async fn clean(host: Host, vm: VmId, leftovers: Leftovers) -> Done {
    if leftovers.state_dir {
        if let Err(error) = host.networks.remove(vm.clone()).await {
            tracing::warn!(%vm, error = chain(&error), "cannot remove the network interfaces of a VM that left this host");
        }
        release_devices(&host, &vm).await;
        end_volumes(&host, &vm).await;
        account::close(&host, &vm).await;
        secrets::remove(&host, &vm).await;
        state_dir::remove_empty(host.files(), &vm).await;
    }
    let Leftovers { generations, state_dir } = leftovers;
    for &generation in &generations {
        if let Err(error) = host.store.remove_root(generation_root(&vm, generation)).await {
            tracing::warn!(%vm, %generation, error = chain(&error), "cannot remove a GC root; will retry");
        }
    }
    Done::Cleaned { vm, generations, state_dir }
}

/// What to clean up for a VM.
#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    /// Generations whose GC roots are no longer needed.
    pub(crate) generations: BTreeSet<GenerationNumber>,
    /// Whether to clean up the VM's state directory too.
    pub(crate) state_dir: bool,
}

#[cfg(test)]
pub(crate) mod tests;
