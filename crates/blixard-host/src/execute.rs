//! The effects: one function for each action of the plan, run beside the agent.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use blixard_core::fencing::assignment::RunIntent;
use blixard_core::host::images::images;
use blixard_core::host::reconcile::{Ended, Exit, StopCause};
use blixard_core::host::shares::with_shares;
use blixard_core::host::unit::{UnitLease, run_unit, taps};
use blixard_core::ports::UnixMillis;
use blixard_core::ports::nix::{RootName, Sharing};
use blixard_core::ports::units::{Asked, GracefulStop, TransientUnit, UnitError};
use blixard_core::state_machine::state::{Creation, offers};
use blixard_core::store::gc_roots::{build_of, generation_root};
use blixard_types::lease_watchdog::LeaseName;
use blixard_types::unit::RunUnitName;
use blixard_types::{Epoch, GenerationNumber, StorePath, VmId, VolumeName, chain};
use tokio::sync::watch;

use crate::cancel_start::{self, Begun, Wanted};
use crate::{Host, account, console_tail, epoch_tombstone, state_dir};

/// Pause before a stop that did not work is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// What an action came to.
#[derive(Debug)]
pub(crate) enum Done {
    /// The unit runs, or is about to end with the lease that it was started under.
    Started { vm: VmId, epoch: Epoch, generation: GenerationNumber, under: Option<LeaseName> },
    /// The closure is not in the store; nothing was started.
    Lacking { vm: VmId, epoch: Epoch, generation: GenerationNumber },
    /// The closure is in the store, and rooted.
    Fetched { vm: VmId },
    /// It cannot be had. The epoch is not ended yet.
    NotFetched { vm: VmId, ended: Ended },
    /// The closure of the generation that is to run next is there or not, or could not be had.
    Prepared { vm: VmId, outcome: Result<Rooted, String> },
    /// The run has ended, or never began, and no process of it is left.
    Ended { vm: VmId, ended: Ended },
    /// No process is left, as was asked.
    Stopped { vm: VmId },
    /// It did not work and may have left something: look, and plan anew.
    Unknown { vm: VmId },
    /// Checks: all passed, or why one did not.
    Probed { vm: VmId, outcome: Result<(), String> },
    /// Its files are removed.
    Discarded { vm: VmId, epoch: Epoch },
    /// One of its volumes is removed.
    VolumeDeleted { vm: VmId, volume: VolumeName, instance: Epoch },
    /// The roots of these generations were dropped, as far as that works, and the directory if it was to go.
    Cleaned { vm: VmId, generations: BTreeSet<GenerationNumber>, state_dir: bool },
}

/// What is started.
pub(crate) struct StartOrder {
    pub(crate) epoch: Epoch,
    pub(crate) run: RunIntent,
    /// The lease that it runs under.
    pub(crate) lease: Option<UnitLease>,
    pub(crate) wanted: watch::Receiver<Wanted>,
}

/// Roots and starts one generation.
pub(crate) async fn start(host: Host, vm: VmId, order: StartOrder) -> Done {
    let (epoch, generation, since) = (order.epoch, order.run.generation, host.clock.wall());
    match epoch_tombstone::is_over(host.files(), &vm, epoch).await {
        Ok(false) => {}
        Ok(true) => {
            // A daemon before this one has ended it, and may have said so.
            return stop(host, vm, StopCause::Ended(Ended::before(epoch)), since).await;
        }
        Err(error) => {
            tracing::warn!(%vm, %epoch, error = chain(&error), "cannot tell whether the epoch is over, trying again");
            tokio::time::sleep(RETRY_AFTER).await;
            return Done::Unknown { vm };
        }
    }
    let failure = match try_start(&host, &vm, &order).await {
        Ok(Attempt::Started) => {
            let under = order.lease.map(|lease| lease.name);
            return Done::Started { vm, epoch, generation, under };
        }
        Ok(Attempt::Lacking) => return Done::Lacking { vm, epoch, generation },
        // The epoch goes on: what is wanted may be another generation.
        Ok(Attempt::Cancelled) => return stop(host, vm, StopCause::Replaced, since).await,
        Err(failure) => failure,
    };
    let Failure { exit, reason, made } = failure;
    tracing::warn!(%vm, %epoch, %generation, reason, "could not start");
    // Whatever is left of the attempt goes before anyone is told that nothing runs. If that cannot be
    // made sure of, the outcome is unknown, and what is then seen decides.
    match end_epoch(&host, &vm, epoch).await {
        Ok(()) => {
            end_volumes(&host, &vm).await;
            take_back(&host, &vm, epoch, made).await;
            let reason = console_tail::added_to(reason, &host, &vm, since).await;
            Done::Ended { vm, ended: Ended { epoch, generation, exit, reason } }
        }
        Err(error) => {
            tracing::warn!(%vm, error, "could not clean up after a failed start");
            Done::Unknown { vm }
        }
    }
}

/// A placement is over: what is ephemeral goes. What cannot go now does at the next start, or the next end.
async fn end_volumes(host: &Host, vm: &VmId) {
    if let Err(error) = host.volumes.end(vm.clone()).await {
        tracing::warn!(%vm, error = chain(&error), "an ephemeral volume stays");
    }
}

/// Removes the new disks of a vm that its host could not start. Its next placement makes others, and would keep these
/// beside them, one more at each try.
async fn take_back(host: &Host, vm: &VmId, epoch: Epoch, made: Vec<VolumeName>) {
    for volume in made {
        if let Err(error) = host.volumes.delete(vm.clone(), volume.clone(), epoch).await {
            tracing::error!(%vm, %volume, error = chain(&error), "a new disk stays, which nothing uses");
        }
    }
}

/// Ends an epoch: nothing starts at it any more, and nothing of it is left. What cannot be marked is stopped all
/// the same, and not called ended.
async fn end_epoch(host: &Host, vm: &VmId, epoch: Epoch) -> Result<(), String> {
    let marked = epoch_tombstone::end(host.files(), vm, epoch).await;
    end(host, vm).await?;
    marked.map_err(|error| {
        let (dir, error) = (&host.layout.epochs_dir, chain(&error));
        format!("cannot write that epoch {epoch} is over, below {dir}: {error}")
    })
}

/// Stops the unit of a vm until no process is left, and then takes its devices, its interfaces and its account away.
async fn end(host: &Host, vm: &VmId) -> Result<(), String> {
    host.units.stop(RunUnitName::of(vm)).await.map_err(|error| chain(&error))?;
    host.devices.release(vm.clone()).await.map_err(|error| chain(&error))?;
    account::close(host, vm).await;
    host.networks.remove(vm.clone()).await.map_err(|error| chain(&error))
}

/// Why a start has not worked.
struct Failure {
    /// Whose it is.
    exit: Exit,
    reason: String,
    /// The new disks that go with it: they were made for it, and nothing has run with them.
    made: Vec<VolumeName>,
}

/// The disks that a vm gets with this placement.
struct NewDisks {
    /// Those that were made for this start.
    made: Vec<VolumeName>,
    /// Those that were there: a start before it, of which nobody knows what it came to, has made them.
    found: Vec<VolumeName>,
}

impl NewDisks {
    fn of(StartOrder { epoch, run, .. }: &StartOrder, made: &[VolumeName]) -> Self {
        // What was promised by a placement before stays promised, whatever becomes of this one.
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

    /// Its configuration does not let vms have what this one wants.
    fn of_policy(error: &dyn Display) -> Self {
        Self::host_failed(format!("this host {error}"))
    }

    /// Nothing of the vm has been tried yet.
    fn of_host(error: &(dyn std::error::Error + 'static)) -> Self {
        Self::host_failed(chain(error))
    }

    /// The unit was not started, after the disks were made. The servers forget the new disks of what was hindered, and place
    /// it anywhere. So where one stays, the start counts as failed, and the vm comes back to it.
    fn of_unit(error: &UnitError, new: NewDisks) -> Self {
        let host_failed = Self::host_failed(chain(error));
        let fails = match error {
            // Nobody knows what systemd did after it was last heard.
            UnitError::Unreachable { .. } => new.any(),
            // It was not begun: what serves it directories of the host has failed, or its lease.
            UnitError::Job { result, .. } if result == "dependency" => new.any(),
            // Another job that ended without success has run something of the vm's.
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

/// What a start came to that has not failed.
enum Attempt {
    Started,
    Lacking,
    Cancelled,
}

async fn try_start(host: &Host, vm: &VmId, order: &StartOrder) -> Result<Attempt, Failure> {
    let StartOrder { epoch, run, lease, wanted } = order;
    let kept = keep(host, vm, run.generation, &run.closure.root).await;
    if kept.map_err(Failure::host_failed)? == Rooted::NotThere {
        return Ok(Attempt::Lacking);
    }
    let run = &account::given(host, vm, run).await.map_err(|error| Failure::of_host(&error))?;
    let tap_removals = make_taps(host, vm, run).await?;
    let unit = TransientUnit { tap_removals, ..run_unit(vm, *epoch, run, &host.layout, lease.as_ref()) };
    let mut unit = with_shares(unit, vm, run, &host.layout).map_err(|error| Failure::of_policy(&error))?;
    unit.devices.extend(devices(host, vm, run).await?);
    let images = images(*epoch, run, &host.layout).map_err(|error| Failure::of_host(&error))?;
    let made = host.volumes.prepare(vm.clone(), run.spec.account.clone(), images).await;
    let new = NewDisks::of(order, &made.map_err(|error| Failure::of_host(&error))?);
    let begun = cancel_start::start(host.units.as_ref(), unit, wanted.clone()).await;
    if begun.map_err(|error| Failure::of_unit(&error, new))? == Begun::Cancelled {
        return Ok(Attempt::Cancelled);
    }
    tracing::info!(%vm, %epoch, generation = %run.generation, "started");
    Ok(Attempt::Started)
}

/// Makes the taps of a vm, and gives what removes each.
async fn make_taps(host: &Host, vm: &VmId, run: &RunIntent) -> Result<Vec<Vec<String>>, Failure> {
    let taps = taps(&run.spec, host.layout.bridge.as_deref());
    if !taps.is_empty() {
        // The units of a run that has ended by itself may still be about to remove taps of these names.
        host.units.stop(RunUnitName::of(vm)).await.map_err(|error| Failure::of_host(&error))?;
    }
    let removals = taps.iter().map(|tap| host.networks.removal(tap)).collect();
    host.networks.prepare(vm.clone(), taps).await.map_err(|error| Failure::of_host(&error))?;
    Ok(removals)
}

/// What the hypervisor opens for the devices of the host that the vm gets.
async fn devices(host: &Host, vm: &VmId, run: &RunIntent) -> Result<Vec<String>, Failure> {
    let (given, spec) = (&host.hello.facts.policy.devices, &run.spec);
    offers(given, &spec.devices).map_err(|error| Failure::of_policy(&error))?;
    let handed = host.devices.prepare(vm.clone(), spec.account.clone(), spec.devices.clone()).await;
    handed.map_err(|error| Failure::of_host(&error))
}

/// Whether a closure could be rooted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rooted {
    /// It is in the store for as long as the root is there.
    Yes,
    /// It is not in the store.
    NotThere,
}

/// Makes the root of a generation, whose path is then in the store for as long as the root is there.
pub(crate) async fn keep(
    host: &Host,
    vm: &VmId,
    generation: GenerationNumber,
    path: &StorePath,
) -> Result<Rooted, String> {
    let root = generation_root(vm, generation);
    // It was kept before this daemon, or before a stop: with hundreds of vms a look at all roots for each is long.
    let own = host.store.share_root(root.clone(), path.clone(), root.clone()).await;
    if own.map_err(|error| chain(&error))? == Sharing::Shared {
        return Ok(Rooted::Yes);
    }
    for watchdog in watchdogs(host, vm, path).await? {
        let shared = host.store.share_root(root.clone(), path.clone(), watchdog).await;
        if shared.map_err(|error| chain(&error))? == Sharing::Shared {
            return Ok(Rooted::Yes);
        }
    }
    // Asked first, because it is the one failure that can be mended.
    let missing = host.store.missing(vec![path.clone()]).await.map_err(|error| chain(&error))?;
    if !missing.is_empty() {
        return Ok(Rooted::NotThere);
    }
    host.store.add_root(root, path.clone()).await.map_err(|error| chain(&error))?;
    Ok(Rooted::Yes)
}

/// The builder's roots of this path for this vm, if it was built here. They were made before the
/// generation was proposed, and stay for as long as it is kept.
async fn watchdogs(host: &Host, vm: &VmId, path: &StorePath) -> Result<Vec<RootName>, String> {
    let roots = host.store.roots().await.map_err(|error| chain(&error))?;
    let holds = |(root, target): (RootName, StorePath)| {
        let own = target == *path && build_of(&root).is_some_and(|(_, of)| of == *vm);
        own.then_some(root)
    };
    Ok(roots.into_iter().filter_map(holds).collect())
}

/// Asks a guest to shut down, gives it its time, and stops its unit. Should the daemon end meanwhile, the
/// asking goes on in its own unit, and the next daemon begins here again.
pub(crate) async fn shutdown(
    host: Host,
    vm: VmId,
    ask: GracefulStop,
    cause: StopCause,
    since: UnixMillis,
) -> Done {
    tracing::info!(%vm, limit_ms = ask.timeout_ms, cause = describe(&cause), "asking the guest to shut down");
    let kill_cause = match host.units.shutdown(ask).await {
        Ok(Asked::Ended) => None,
        Ok(Asked::Runs { reason }) => Some(reason),
        Err(error) => Some(chain(&error)),
    };
    let cause = if let Some(reason) = kill_cause {
        tracing::warn!(%vm, reason, "the guest is killed");
        cause.killed(&reason)
    } else {
        tracing::info!(%vm, "the guest has shut down");
        cause
    };
    stop(host, vm, cause, since).await
}

/// Stops a vm, which has run since then, until no process and no interface of it is left.
pub(crate) async fn stop(host: Host, vm: VmId, cause: StopCause, since: UnixMillis) -> Done {
    let gone = match &cause {
        StopCause::Ended(ended) => end_epoch(&host, &vm, ended.epoch).await,
        StopCause::Orphan | StopCause::Withdrawn | StopCause::Replaced => end(&host, &vm).await,
    };
    if let Err(error) = gone {
        tracing::warn!(%vm, error, "could not stop, trying again");
        tokio::time::sleep(RETRY_AFTER).await;
        return Done::Unknown { vm };
    }
    tracing::info!(%vm, cause = describe(&cause), "stopped");
    if cause != StopCause::Replaced {
        end_volumes(&host, &vm).await;
    }
    match cause {
        StopCause::Ended(ended) if ended.was_told() || ended.exit == Exit::Succeeded => {
            Done::Ended { vm, ended }
        }
        StopCause::Ended(mut ended) => {
            ended.reason = console_tail::added_to(ended.reason, &host, &vm, since).await;
            Done::Ended { vm, ended }
        }
        StopCause::Orphan | StopCause::Withdrawn | StopCause::Replaced => Done::Stopped { vm },
    }
}

fn describe(cause: &StopCause) -> &str {
    match cause {
        StopCause::Orphan => "nothing is assigned",
        StopCause::Withdrawn => "it should not run",
        StopCause::Replaced => "another generation or placement should run",
        StopCause::Ended(Ended { reason, .. }) => reason,
    }
}

/// Runs the checks of a vm, one after another.
pub(crate) async fn probe(host: Host, vm: VmId, run: RunIntent) -> Done {
    let mut outcome = Ok(());
    for check in run.spec.health.checks {
        if let Err(failure) = host.probe.check(check).await {
            outcome = Err(failure.to_string());
            break;
        }
    }
    Done::Probed { vm, outcome }
}

/// Takes back what a daemon before this one may have left to a vm that is gone.
async fn release_devices(host: &Host, vm: &VmId) {
    if let Err(error) = host.devices.release(vm.clone()).await {
        tracing::warn!(%vm, error = chain(&error), "the devices of a vm that is gone are not free");
    }
}

/// Removes the files of a vm that goes away.
pub(crate) async fn discard(host: Host, vm: VmId, epoch: Epoch) -> Done {
    release_devices(&host, &vm).await;
    if let Err(error) = host.networks.remove(vm.clone()).await {
        tracing::warn!(%vm, error = chain(&error), "the interfaces of a vm that goes away stay");
    }
    account::close(&host, &vm).await;
    let removed = match state_dir::remove(host.files(), &vm).await {
        Ok(()) => host.volumes.forget(vm.clone()).await.map_err(|error| chain(&error)),
        Err(error) => Err(chain(&error)),
    };
    match removed {
        Ok(()) => Done::Discarded { vm, epoch },
        Err(error) => {
            tracing::warn!(%vm, error, "the files of a vm that goes away stay, trying again");
            tokio::time::sleep(RETRY_AFTER).await;
            Done::Unknown { vm }
        }
    }
}

/// Removes a volume of a vm.
pub(crate) async fn delete_volume(host: Host, vm: VmId, volume: VolumeName, instance: Epoch) -> Done {
    match host.volumes.delete(vm.clone(), volume.clone(), instance).await {
        Ok(()) => Done::VolumeDeleted { vm, volume, instance },
        Err(error) => {
            tracing::warn!(%vm, %volume, error = chain(&error), "a volume stays, trying again");
            tokio::time::sleep(RETRY_AFTER).await;
            Done::Unknown { vm }
        }
    }
}

/// Drops roots, one that cannot be dropped is tried again when the next look around finds it; and of a vm that is gone what
/// a daemon before this one may have left: its interfaces, and its directory unless its guest has left files there.
pub(crate) async fn clean(host: Host, vm: VmId, leftovers: Leftovers) -> Done {
    if leftovers.state_dir {
        if let Err(error) = host.networks.remove(vm.clone()).await {
            tracing::warn!(%vm, error = chain(&error), "the interfaces of a vm that is gone stay");
        }
        release_devices(&host, &vm).await;
        end_volumes(&host, &vm).await;
        account::close(&host, &vm).await;
        state_dir::remove_empty(host.files(), &vm).await;
    }
    let Leftovers { generations, state_dir } = leftovers;
    for &generation in &generations {
        if let Err(error) = host.store.remove_root(generation_root(&vm, generation)).await {
            tracing::warn!(%vm, %generation, error = chain(&error), "a root stays, trying again later");
        }
    }
    Done::Cleaned { vm, generations, state_dir }
}

/// What a vm leaves behind on its host.
#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    /// Generations that nothing needs.
    pub(crate) generations: BTreeSet<GenerationNumber>,
    /// Whether its directory goes, too.
    pub(crate) state_dir: bool,
}

#[cfg(test)]
pub(crate) mod tests;
