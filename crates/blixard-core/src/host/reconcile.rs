//! The host's reconcile plan: the next action for each VM, given the assignments and the observed units.
//!
//! It decides when to start, stop, adopt and report. A VM with an operation in flight is left alone until the operation
//! finishes or becomes obsolete. Out of scope: systemd, Nix and the network.
//!
//! The plan is level-triggered. It depends on the current state and never on events, so the next pass repairs a lost
//! signal, a lost report or a daemon restart.

mod ended;
mod health;
mod monitor;
mod pause;
mod prepare;
mod standby;
mod unreadable;
mod work;

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::{Epoch, GenerationNumber, VmId, VolumeName};

use crate::fencing::assignment::{Assignment, AssignmentSet, Intent, RunIntent, WantedClosure};
use crate::host::unit::graceful_stop;
use crate::model::exit::ProcessExit;
use crate::model::{HealthStatus, VmReport};
use crate::ports::hypervisor::Pause;
use crate::ports::units::{GracefulStop, ObservedUnit, UnitState};
use crate::time::BootMillis;

pub use ended::{Ended, Exit};
use health::{Health, health, restart};
pub use monitor::{Checks, Monitor, Round};
pub use prepare::{Preparation, Prepared};
pub use work::Work;

/// What a host's daemon remembers about one VM. This is lost when the daemon exits, and never causes a VM to start.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VmMemory {
    /// The operation that the host is currently performing on the VM.
    pub work: Work,
    /// The VM instance that this daemon started, or found running when it started.
    pub running: Option<Started>,
    /// How the VM's run on this host ended. Set once no process is left.
    pub ended: Option<Ended>,
    /// The last observed exit of the hypervisor. systemd unloads a service that has used up its restarts, so the status
    /// is only visible while a restart is pending.
    pub last_exit: Option<(Epoch, ProcessExit)>,
    /// The period since which the VM's hypervisor has run without interruption.
    pub active: Option<ActiveSpell>,
    /// The verdict of the VM's health checks.
    pub checks: Checks,
    /// The epoch (placement number) in which the VM was killed when the host's lease expired.
    pub fenced: Option<Epoch>,
    /// The VM's last epoch (placement number), once its files have been deleted.
    pub discarded: Option<Epoch>,
    /// The VM's volumes that this daemon has deleted, each with the epoch (placement number) in which it was created.
    pub deleted: BTreeSet<(VolumeName, Epoch)>,
    /// The VM's epoch and generation whose closure was missing from the Nix store when the host tried to start it.
    pub lacking: Option<(Epoch, GenerationNumber)>,
    /// Progress in prefetching the generation that will replace the running one.
    pub preparation: Option<Preparation>,
    /// The newest status report about the VM that the servers have accepted.
    pub acknowledged: Option<(Epoch, VmReport)>,
    /// The last report of an earlier daemon, according to the leader. Older leaders do not send it.
    pub recorded: Option<(Epoch, VmReport)>,
    /// Whether the hypervisor has been running since before this daemon started.
    pub is_adopted: bool,
    /// Why the hypervisor has paused the guest.
    pub paused: Option<Pause>,
}

impl VmMemory {
    /// The health that the cluster has recorded for an adopted hypervisor. It holds until this daemon's checks disagree.
    #[must_use]
    pub fn inherited_health(&self) -> Option<&HealthStatus> {
        let started = self.running.filter(|_| self.is_adopted)?;
        match self.recorded.as_ref()? {
            (epoch, VmReport::Running { generation, health }) => {
                ((*epoch, *generation) == (started.epoch, started.generation)).then_some(health)
            }
            _ => None,
        }
    }

    /// Whether the hypervisor is adopted, and the leader has sent no health for it.
    fn lacks_record(&self) -> bool {
        self.is_adopted && self.inherited_health().is_none()
    }

    /// The state in which the VM's health checks begin.
    #[must_use]
    pub fn first_monitor(&self, now: BootMillis) -> Monitor {
        if self.lacks_record() {
            Monitor::without_record()
        } else {
            Monitor::after(self.inherited_health(), now)
        }
    }

    /// Whether the host is performing an operation on the VM, or prefetching a closure for it.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.work != Work::Idle || self.preparation.as_ref().is_some_and(Preparation::is_under_way)
    }
}

/// Which generation of a VM was started, and for which epoch (placement number).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Started {
    pub epoch: Epoch,
    pub generation: GenerationNumber,
    /// When this daemon started the VM, or found it running.
    pub at: BootMillis,
}

/// A period in which a hypervisor ran without interruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActiveSpell {
    pub main_pid: Option<u32>,
    /// How often systemd has restarted the VM's unit.
    pub restarts: u32,
    /// When the hypervisor was first seen running since its last restart.
    pub since: BootMillis,
}

/// The next action for one VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Fetch the VM's closure from other nodes, and protect it with a Nix GC root.
    Fetch { epoch: Epoch, run: Box<RunIntent> },
    /// Cancel the fetch of the VM's closure.
    CancelFetch,
    /// Prefetch a VM's closure and protect it with a GC root, while the VM keeps running, on its previous generation or
    /// on another host.
    Prepare {
        epoch: Epoch,
        /// The closure to prefetch, because the VM may run it next.
        wanted: Box<WantedClosure>,
        /// Whether to download the closure's missing store paths. Set once the host has reported that they are missing.
        fetch: bool,
    },
    /// Verify the VM's closure, give it a GC root, and start the VM's systemd unit.
    Start { epoch: Epoch, run: Box<RunIntent> },
    /// Cancel the VM's start, and stop anything that it has launched.
    CancelStart,
    /// Stop the VM's systemd unit, and wait until no process is left.
    Stop(StopCause),
    /// Ask the guest to shut down, wait up to its stop timeout, then stop the unit.
    Shutdown { ask: Box<GracefulStop>, cause: StopCause },
    /// Start the VM's health checks, which repeat until its hypervisor exits. They do not make the VM busy.
    Probe(Box<RunIntent>),
    /// Delete the files of a VM that is being deleted.
    Discard {
        /// The last epoch (placement number) of the VM whose files are deleted.
        epoch: Epoch,
    },
    /// Delete the disk image of one of the VM's volumes.
    DeleteVolume {
        volume: VolumeName,
        /// The epoch (placement number) in which the volume was created, which identifies this instance of it.
        instance: Epoch,
    },
    /// Report the VM's status to the servers.
    Report { epoch: Epoch, report: VmReport },
}

/// Why the host stops a VM's systemd unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StopCause {
    /// The VM is not assigned to this host.
    Orphan,
    /// The systemd unit belongs to a placement of the VM that has ended.
    Withdrawn,
    /// The unit must be replaced, because another generation or placement of the VM should run.
    Replaced,
    /// The VM has exited or must stop. Ensure that no process is left, and record why.
    Ended(Ended),
}

/// The next step for every VM.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HostPlan {
    /// The next action for each VM that needs one.
    pub actions: BTreeMap<VmId, Action>,
    /// The VMs whose closure prefetch is obsolete and must be cancelled.
    pub obsolete: BTreeSet<VmId>,
    /// When to compute the next plan, even if nothing changes until then.
    pub again_at: Option<BootMillis>,
}

/// Plans the next step for every VM that is assigned or has a unit.
#[must_use]
pub fn plan(
    granted: &AssignmentSet,
    units: &BTreeMap<VmId, ObservedUnit>,
    memory: &BTreeMap<VmId, VmMemory>,
    now: BootMillis,
) -> HostPlan {
    let mut plan = HostPlan::default();
    let nothing = VmMemory::default();
    let granted_at_all = granted.assignments.keys().chain(granted.discarded.keys());
    let granted_at_all = granted_at_all.chain(granted.deleted_volumes.keys());
    for vm in granted_at_all.chain(units.keys()).collect::<BTreeSet<_>>() {
        let memory = memory.get(vm).unwrap_or(&nothing);
        if memory
            .preparation
            .as_ref()
            .is_some_and(|one| one.is_obsolete(granted.assignments.get(vm), units.get(vm)))
        {
            plan.obsolete.insert(vm.clone());
        }
        if memory.work != Work::Idle {
            let abandoned = memory.work.is_futile(granted.assignments.get(vm));
            plan.actions.extend(abandoned.map(|action| (vm.clone(), action)));
            continue;
        }
        let discard = granted.discarded.get(vm).filter(|_| !units.contains_key(vm));
        let step = match discard {
            Some(epoch) => self::discard(*epoch, memory),
            None => step(granted.assignments.get(vm), units.get(vm), memory, now),
        };
        let step = match (step, granted.deleted_volumes.get(vm)) {
            (Step::Wait(again), Some(volumes)) => delete_volumes(volumes, memory, again),
            (step, _) => step,
        };
        match step {
            Step::Do(action) => {
                plan.actions.insert(vm.clone(), action);
            }
            Step::Wait(Some(until)) => plan.again_at = Some(plan.again_at.map_or(until, |at| at.min(until))),
            Step::Wait(None) => {}
        }
    }
    standby::plan(granted, units, memory, now, &mut plan);
    plan
}

fn is_wanted(assignment: Option<&Assignment>, epoch: Epoch, generation: GenerationNumber) -> bool {
    assignment.is_some_and(|assignment| match &assignment.intent {
        Intent::Run(run) => assignment.epoch == epoch && run.generation == generation,
        Intent::Stop | Intent::Kill | Intent::Unreadable(_) => false,
    })
}

enum Step {
    Do(Action),
    Wait(Option<BootMillis>),
}

/// Plans the deletion of a VM's files. Only called when the VM has no process and cannot be started.
fn discard(epoch: Epoch, memory: &VmMemory) -> Step {
    if memory.discarded == Some(epoch) {
        report(memory, epoch, VmReport::FilesGone, None)
    } else {
        Step::Do(Action::Discard { epoch })
    }
}

/// Plans the deletion of a VM's volumes. Only called for volumes that no local run of the VM uses.
fn delete_volumes(
    volumes: &BTreeMap<VolumeName, Epoch>,
    memory: &VmMemory,
    again: Option<BootMillis>,
) -> Step {
    for (volume, instance) in volumes {
        if !memory.deleted.contains(&(volume.clone(), *instance)) {
            return Step::Do(Action::DeleteVolume { volume: volume.clone(), instance: *instance });
        }
        let gone = VmReport::VolumeGone { volume: volume.clone() };
        if let Step::Do(action) = report(memory, *instance, gone, None) {
            return Step::Do(action);
        }
    }
    Step::Wait(again)
}

fn step(
    assignment: Option<&Assignment>,
    unit: Option<&ObservedUnit>,
    memory: &VmMemory,
    now: BootMillis,
) -> Step {
    let Some(assignment) = assignment else {
        return unit.map_or(Step::Wait(None), |_| Step::Do(Action::Stop(StopCause::Orphan)));
    };
    let epoch = assignment.epoch;
    // Once this daemon has recorded the end of a VM's run, it may have reported that end, and the VM may already run on
    // another host. So this placement never starts again, even if an older reply from the leader still assigns the VM.
    let ended = memory.ended.as_ref().filter(|ended| ended.epoch == epoch);
    match (&assignment.intent, unit, ended) {
        (_, Some(_), Some(_)) => Step::Do(Action::Stop(StopCause::Withdrawn)),
        (Intent::Stop | Intent::Kill, None, Some(ended)) if ended.exit != Exit::Killed => {
            report(memory, epoch, VmReport::Stopped, None)
        }
        (Intent::Kill, _, None) => Step::Do(Action::Stop(StopCause::Ended(Ended::requested(epoch)))),
        (Intent::Stop, _, None) => Step::Do(stop(epoch, unit, StopCause::Ended(Ended::requested(epoch)))),
        (_, None, Some(ended)) => report(memory, epoch, ended.final_report(), None),
        (_, _, None) if memory.fenced == Some(epoch) => {
            Step::Do(Action::Stop(StopCause::Ended(Ended::lease_expired(epoch))))
        }
        (Intent::Unreadable(what), unit, None) => unreadable::step(epoch, what, unit, memory),
        (Intent::Run(run), None, None) => absent(epoch, run, memory),
        (Intent::Run(run), Some(unit), None) => match (unit.epoch == Some(epoch), unit.generation) {
            (true, Some(generation)) if generation == run.generation => {
                present(epoch, run, unit, memory, now)
            }
            (true, Some(_)) if unit.is_up() => prepare::replace(epoch, run, unit, memory, now),
            _ => Step::Do(stop(epoch, Some(unit), StopCause::Replaced)),
        },
    }
}

/// Stops a VM, gracefully if its unit belongs to the current placement (epoch). A unit from another placement is killed
/// immediately, because the VM may already run elsewhere.
fn stop(epoch: Epoch, unit: Option<&ObservedUnit>, cause: StopCause) -> Action {
    match unit.filter(|unit| unit.epoch == Some(epoch)).and_then(graceful_stop) {
        Some(ask) => Action::Shutdown { ask: Box::new(ask), cause },
        None => Action::Stop(cause),
    }
}

/// Plans the next step for a VM that should run but has no systemd unit: it was never started here, or its unit is
/// gone.
fn absent(epoch: Epoch, run: &RunIntent, memory: &VmMemory) -> Step {
    let ours = |started: Started| started.epoch == epoch && started.generation == run.generation;
    if memory.running.is_some_and(ours) {
        let exit = memory.last_exit.filter(|(of, _)| *of == epoch);
        let reason = exit.map_or_else(|| "the VM exited".to_owned(), |(_, exit)| exit.to_string());
        let ended = Ended::failed(epoch, run.generation, reason);
        return Step::Do(Action::Stop(StopCause::Ended(ended)));
    }
    if memory.lacking == Some((epoch, run.generation)) {
        let fetching = VmReport::Fetching { generation: run.generation };
        return match report(memory, epoch, fetching, None) {
            Step::Wait(_) => Step::Do(Action::Fetch { epoch, run: Box::new(run.clone()) }),
            Step::Do(action) => Step::Do(action),
        };
    }
    // The VM's `Starting` report must be in the Raft log before any process of the VM exists.
    let starting = VmReport::Starting { generation: run.generation };
    match report(memory, epoch, starting, None) {
        Step::Wait(_) => Step::Do(Action::Start { epoch, run: Box::new(run.clone()) }),
        Step::Do(action) => Step::Do(action),
    }
}

/// Decides what to report about a VM whose expected systemd unit exists.
fn present(epoch: Epoch, run: &RunIntent, unit: &ObservedUnit, memory: &VmMemory, now: BootMillis) -> Step {
    let generation = run.generation;
    if !unit.is_up() {
        return down(epoch, generation, unit);
    }
    match health(run, unit, memory, now) {
        Health::Known(health, again) => {
            // The status is reported first, so a host that cannot reach the servers restarts nothing.
            match report(memory, epoch, VmReport::Running { generation, health }, again) {
                // A restart would lose the writes that a paused guest waits to repeat.
                Step::Wait(None) if !memory.paused.is_some_and(Pause::is_retried) => {
                    restart(epoch, run, unit, memory, now)
                }
                step => step,
            }
        }
        Health::Unknown(again) => Step::Wait(again),
        Health::RunChecks => Step::Do(Action::Probe(Box::new(run.clone()))),
    }
}

/// Decides the next step for a VM whose run in this placement (epoch) is ending or has ended.
fn down(epoch: Epoch, generation: GenerationNumber, unit: &ObservedUnit) -> Step {
    let ended = match &unit.state {
        UnitState::Ended { result } => {
            let reason = match unit.last_exit {
                Some(exit) if ["exit-code", "signal", "core-dump"].contains(&result.as_str()) => {
                    exit.to_string()
                }
                Some(exit) => format!("{exit}; systemd's result is `{result}`"),
                None => format!("the VM exited with result `{result}`"),
            };
            Ended::failed(epoch, generation, reason)
        }
        UnitState::Completed => {
            let (exit, reason) = (Exit::Succeeded, "the task completed".to_owned());
            Ended { epoch, generation, exit, reason }
        }
        UnitState::Deactivating | UnitState::Activating | UnitState::Active => return Step::Wait(None),
    };
    Step::Do(Action::Stop(StopCause::Ended(ended)))
}

/// Sends a VM status report unless the servers have already acknowledged it.
fn report(memory: &VmMemory, epoch: Epoch, report: VmReport, again: Option<BootMillis>) -> Step {
    let known = memory.acknowledged.as_ref().is_some_and(|(at, what)| *at == epoch && *what == report);
    if known { Step::Wait(again) } else { Step::Do(Action::Report { epoch, report }) }
}

/// The VM generations whose GC roots the host may remove: those that are not running and that the leader has not told
/// it to keep.
#[must_use]
pub fn stale_generations(
    rooted: &BTreeSet<(VmId, GenerationNumber)>,
    granted: &AssignmentSet,
    units: &BTreeMap<VmId, ObservedUnit>,
    memory: &BTreeMap<VmId, VmMemory>,
) -> Vec<(VmId, GenerationNumber)> {
    let kept = |(vm, generation): &&(VmId, GenerationNumber)| {
        let copied = granted.copies.get(vm).map(|copy| &copy.retained);
        let mut kept = granted.retained.get(vm).into_iter().chain(copied);
        let retained = kept.any(|kept| kept.contains(generation));
        let runs = units.get(vm).is_some_and(|unit| unit.generation.is_none_or(|runs| runs == *generation));
        // Keep the GC roots of a VM with an operation in progress, which may need another generation than the running
        // one.
        retained || runs || memory.get(vm).is_some_and(VmMemory::is_busy)
    };
    rooted.iter().filter(|root| !kept(root)).cloned().collect()
}

/// The VMs that have a state directory on this host but have left it permanently.
#[must_use]
pub fn orphaned(
    homes: &BTreeSet<VmId>,
    granted: &AssignmentSet,
    units: &BTreeMap<VmId, ObservedUnit>,
    memory: &BTreeMap<VmId, VmMemory>,
) -> BTreeSet<VmId> {
    let belongs = |vm: &&VmId| {
        let granted = granted.retained.contains_key(*vm) || granted.assignments.contains_key(*vm);
        let busy = memory.get(*vm).is_some_and(VmMemory::is_busy);
        granted || units.contains_key(*vm) || busy
    };
    homes.iter().filter(|vm| !belongs(vm)).cloned().collect()
}

#[cfg(test)]
mod tests;
