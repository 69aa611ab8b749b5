//! The host's reconcile plan: the next action for each VM, given the assignments and the observed units.
//!
//! It decides when to start, stop, adopt and report. A VM with an operation in flight is left alone until the operation
//! finishes or becomes obsolete. Out of scope: systemd, Nix and the network.
//!
//! The plan is level-triggered. It depends on the current state and never on events, so the next pass repairs a lost
//! signal, a lost report or a daemon restart.

mod arrival;
mod cleanup;
mod diagnosis;
mod ended;
mod health;
mod lifecycle;
mod memory;
mod monitor;
mod pause;
mod prefetch;
mod standby;
mod switch;
mod unreadable;
mod work;

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{Epoch, GenerationNumber, VmId, VolumeName};

use crate::fencing::assignment::{Assignment, AssignmentSet, Intent, RunIntent, WantedClosure};
use crate::model::VmReport;
use crate::ports::units::{GracefulStop, ObservedUnit};
use crate::time::BootMillis;

pub use arrival::awaits_activation;
pub use cleanup::VmFiles;
pub use diagnosis::ReportedDiagnosis;
pub use ended::{Ended, Exit};
pub use memory::{ActiveSpell, Started, VmMemory};
pub use monitor::{Checks, Monitor, Round};
pub use prefetch::{Prefetch, PrefetchOutcome};
pub use switch::{SwitchPhase, SwitchRecord};
pub use work::Work;

/// The next action for one VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Fetch the VM's closure from other nodes, and protect it with a Nix GC root.
    Fetch { epoch: Epoch, run: Box<RunIntent> },
    /// Cancel the fetch of the VM's closure.
    CancelFetch,
    /// Prefetch a VM's closure and protect it with a GC root, while the VM keeps running, on its previous generation or
    /// on another host.
    Prefetch {
        epoch: Epoch,
        /// The closure to prefetch, because the VM may run it next.
        wanted: Box<WantedClosure>,
        /// Whether to download the closure's missing store paths. Set once the host has reported that they are missing.
        fetch: bool,
    },
    /// Verify the VM's closure, give it a GC root, and start the VM's systemd unit.
    Start { epoch: Epoch, run: Box<RunIntent> },
    /// Like `Start`, but the hypervisor only waits for the guest's memory, and its link stays down.
    Receive { epoch: Epoch, run: Box<RunIntent> },
    /// Let a hypervisor that was started by `Receive` execute its guest.
    Activate { epoch: Epoch },
    /// Store the record, and activate the generation in the running guest.
    Switch { epoch: Epoch, run: Box<RunIntent>, record: SwitchRecord },
    /// Cancel the VM's start or switch, and stop anything that it has launched.
    CancelStart,
    /// Stop the VM's systemd unit, and wait until no process is left.
    Stop(StopCause),
    /// Ask the guest to shut down, wait up to its stop timeout, then stop the unit.
    Shutdown { epoch: Epoch, ask: Box<GracefulStop>, cause: StopCause },
    /// Start the VM's health checks, which repeat until its hypervisor exits. They do not make the VM busy.
    Probe(Box<RunIntent>),
    /// Delete the files of a VM that is being deleted.
    Discard {
        /// The last epoch of the VM whose files are deleted.
        epoch: Epoch,
    },
    /// Delete the disk image of one of the VM's volumes.
    DeleteVolume {
        volume: VolumeName,
        /// The epoch in which the volume was created, which identifies this instance of it.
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

impl HostPlan {
    fn add(&mut self, vm: &VmId, step: Step) {
        match step {
            Step::Do(action) => drop(self.actions.insert(vm.clone(), action)),
            Step::Wait(Some(until)) => self.again_at = Some(self.again_at.map_or(until, |at| at.min(until))),
            Step::Wait(None) => {}
        }
    }
}

/// Plans the next step for every VM that is assigned or has a unit.
pub fn plan(
    granted: &AssignmentSet,
    units: &BTreeMap<VmId, ObservedUnit>,
    memories: &BTreeMap<VmId, impl AsRef<VmMemory>>,
    now: BootMillis,
) -> HostPlan {
    let mut plan = HostPlan::default();
    let nothing = VmMemory::default();
    let vms =
        granted.assignments.keys().chain(granted.discarded.keys()).chain(granted.deleted_volumes.keys());
    for vm in vms.chain(units.keys()).collect::<BTreeSet<_>>() {
        let memory = memories.get(vm).map_or(&nothing, AsRef::as_ref);
        let assignment = granted.assignments.get(vm);
        let unit = units.get(vm);
        if memory.prefetch.as_ref().is_some_and(|prefetch| prefetch.is_obsolete(assignment, unit)) {
            plan.obsolete.insert(vm.clone());
        }
        if memory.work != Work::Idle {
            plan.actions.extend(memory.work.cancellation(assignment).map(|action| (vm.clone(), action)));
            continue;
        }
        let step = match granted.discarded.get(vm) {
            Some(epoch) if unit.is_none() => cleanup::discard(*epoch, memory),
            _ => lifecycle::step(assignment, unit, memory, now),
        };
        let step = match (step, granted.deleted_volumes.get(vm)) {
            (Step::Wait(again), Some(volumes)) => cleanup::delete_volumes(volumes, memory, again),
            (step, _) => step,
        };
        plan.add(vm, step);
    }
    standby::plan(granted, units, memories, now, &mut plan);
    plan
}

fn is_wanted(assignment: Option<&Assignment>, epoch: Epoch, generation: GenerationNumber) -> bool {
    assignment.is_some_and(|assignment| match &assignment.intent {
        Intent::Run(run) | Intent::Receive(run) => assignment.epoch == epoch && run.generation == generation,
        Intent::Stop | Intent::Kill | Intent::Unreadable(_) => false,
    })
}

#[derive(Debug)]
enum Step {
    Do(Action),
    Wait(Option<BootMillis>),
}

impl Step {
    /// Removes what is left of a run, and then records how it has ended.
    fn end(ended: Ended) -> Self {
        Self::Do(Action::Stop(StopCause::Ended(ended)))
    }
}

/// Sends a VM status report unless the servers have already acknowledged it.
fn report(memory: &VmMemory, epoch: Epoch, report: VmReport, again: Option<BootMillis>) -> Step {
    let known = memory.acknowledged.as_ref().is_some_and(|(at, what)| *at == epoch && *what == report);
    if known { Step::Wait(again) } else { Step::Do(Action::Report { epoch, report }) }
}

/// Sends a report first, and takes the `next` step once the servers have acknowledged it.
fn report_then(memory: &VmMemory, epoch: Epoch, first: VmReport, next: impl FnOnce() -> Step) -> Step {
    match report(memory, epoch, first, None) {
        Step::Wait(_) => next(),
        step @ Step::Do(_) => step,
    }
}
#[cfg(test)]
mod tests;
