//! A host that executes the plan like `blixard-host`.

use std::collections::VecDeque;

use super::super::super::*;
use super::super::gone;
use crate::fixture::observed_unit;
use crate::ports::units::UnitState;

#[derive(Debug, Default)]
pub(super) struct Host {
    pub(super) starts: u64,
    pub(super) held: Option<AssignmentSet>,
    pub(super) mail: VecDeque<AssignmentSet>,
    /// The actual units. `view` is the last observation of them.
    pub(super) units: BTreeMap<VmId, ObservedUnit>,
    view: Option<BTreeMap<VmId, ObservedUnit>>,
    pub(super) memory: BTreeMap<VmId, VmMemory>,
    /// Operations in flight. Those in `finished` wait for an observation.
    work: BTreeMap<VmId, Action>,
    /// Prefetches in flight, and whether each fetches missing paths.
    preparing: BTreeMap<VmId, bool>,
    finished: BTreeSet<VmId>,
    pub(super) open: BTreeMap<VmId, (Epoch, VmReport)>,
    /// VMs whose last report was rejected. They wait for the next grant.
    refused: BTreeSet<VmId>,
    /// The epochs that this daemon has reported as ended.
    over: BTreeSet<(VmId, Epoch)>,
    pid: u32,
}

impl Host {
    /// A host whose first daemon has just started.
    pub(super) fn new() -> Self {
        Self { starts: 1, ..Self::default() }
    }

    pub(super) fn take_grant(&mut self) {
        let Some(granted) = self.mail.pop_front() else { return };
        self.held = Some(granted);
        for vm in std::mem::take(&mut self.refused) {
            self.memory.entry(vm).or_default().work = Work::Idle;
        }
    }

    /// Handles the reply to the outstanding report.
    pub(super) fn hear(&mut self, vm: &VmId, accepted: bool) {
        let sent = self.open.remove(vm);
        if !accepted {
            self.refused.insert(vm.clone());
            return;
        }
        let memory = self.memory.entry(vm.clone()).or_default();
        (memory.work, memory.acknowledged) = (Work::Idle, sent);
    }

    pub(super) fn observe(&mut self, now: u64) {
        let now = BootMillis(now);
        self.view = Some(self.units.clone());
        for (vm, unit) in &self.units {
            let memory = self.memory.entry(vm.clone()).or_default();
            let epoch = unit.epoch.unwrap();
            let generation = unit.generation.unwrap();
            if memory.running.is_none_or(|known| (known.epoch, known.generation) != (epoch, generation)) {
                memory.running = Some(Started { epoch, generation, at: now });
            }
            let spell = ActiveSpell { main_pid: unit.main_pid, restarts: unit.restarts, since: now };
            let same = |known: &ActiveSpell| ActiveSpell { since: now, ..*known } == spell;
            if unit.state != UnitState::Active {
                (memory.active, memory.checks) = (None, Checks::NotAsked);
            } else if !memory.active.as_ref().is_some_and(same) {
                (memory.active, memory.checks) = (Some(spell), Checks::NotAsked);
            }
        }
        for vm in std::mem::take(&mut self.finished) {
            self.memory.entry(vm).or_default().work = Work::Idle;
        }
    }

    /// Starts the planned actions and returns the reports to send.
    pub(super) fn plan(&mut self, now: u64) -> Vec<(VmId, Epoch, VmReport)> {
        let (Some(held), Some(view)) = (&self.held, &self.view) else { return Vec::new() };
        let plan = super::super::plan(held, view, &self.memory, BootMillis(now));
        let busy = |memory: &VmMemory| memory.work == Work::Busy;
        self.memory.retain(|vm, memory| memory.is_busy() || view.contains_key(vm) || held.concerns(vm));
        let mut reports = Vec::new();
        for vm in plan.obsolete {
            self.preparing.remove(&vm);
            self.memory.entry(vm).or_default().prefetch = None;
        }
        for (vm, action) in plan.actions {
            let memory = self.memory.entry(vm.clone()).or_default();
            if let Action::Prefetch { epoch, wanted, fetch } = action {
                let generation = wanted.generation;
                memory.prefetch = Some(Prefetch { epoch, generation, outcome: None });
                assert!(self.preparing.insert(vm.clone(), fetch).is_none(), "{vm} is prepared twice");
                continue;
            }
            assert!(!busy(memory), "{vm} is busy: {action:?}");
            memory.work = Work::Busy;
            match action {
                Action::Receive { .. } | Action::Activate { .. } | Action::Switch { .. } => {
                    unreachable!("no VM moves live here")
                }
                Action::Report { epoch, report } => {
                    if matches!(
                        report,
                        VmReport::Stopped | VmReport::Failed { .. } | VmReport::HostFailed { .. }
                    ) {
                        self.over.insert((vm.clone(), epoch));
                    }
                    self.open.insert(vm.clone(), (epoch, report.clone()));
                    reports.push((vm, epoch, report));
                }
                Action::Start { epoch, .. } => {
                    assert!(!self.over.contains(&(vm.clone(), epoch)), "epoch {epoch} of {vm} has ended");
                    self.work.insert(vm, action);
                }
                // A graceful stop and a kill have the same result here.
                Action::Shutdown { cause, .. } => drop(self.work.insert(vm, Action::Stop(cause))),
                Action::Stop(_)
                | Action::Probe(_)
                | Action::Discard { .. }
                | Action::DeleteVolume { .. }
                | Action::Fetch { .. } => {
                    self.work.insert(vm, action);
                }
                Action::Prefetch { .. } => unreachable!("handled above"),
                Action::CancelFetch | Action::CancelStart => {
                    panic!("{vm}: the model has no cancellable operations")
                }
            }
        }
        reports
    }

    /// Odd generations are missing from the store, and some fetches fail.
    fn prepared(&mut self, vm: &VmId, good: bool, now: u64) {
        let Some(fetch) = self.preparing.remove(vm) else { return };
        let memory = self.memory.entry(vm.clone()).or_default();
        let prefetch = memory.prefetch.as_mut().expect("a prefetch is in progress");
        let lacks = prefetch.generation.0 % 2 == 1 && !fetch;
        prefetch.outcome = Some(match (lacks, good) {
            (true, _) => PrefetchOutcome::Lacking,
            (false, true) => PrefetchOutcome::Ready,
            (false, false) => PrefetchOutcome::Failed { reason: "away".to_owned(), at: BootMillis(now) },
        });
    }

    pub(super) fn finish(&mut self, vm: &VmId, good: bool, now: u64) {
        self.prepared(vm, good, now);
        let Some(action) = self.work.remove(vm) else { return };
        self.take_effect(vm, &action, good);
        let at = BootMillis(now);
        let memory = self.memory.entry(vm.clone()).or_default();
        match action {
            Action::Receive { .. } | Action::Activate { .. } | Action::Switch { .. } => {
                unreachable!("no VM moves live here")
            }
            Action::Start { epoch, run } if good => {
                memory.running = Some(Started { epoch, generation: run.generation, at });
            }
            // Odd epochs find their closure missing.
            Action::Start { epoch, run } if epoch.0 % 2 == 1 && memory.lacking.is_none() => {
                memory.lacking = Some((epoch, run.generation));
            }
            Action::Fetch { .. } if good => memory.lacking = None,
            Action::Start { epoch, run } => {
                memory.lacking = None;
                let reason = "it could not be started".to_owned();
                memory.ended = Some(Ended::failed(epoch, run.generation, reason));
            }
            Action::Fetch { epoch, run } => {
                memory.lacking = None;
                let reason = "no node has it".to_owned();
                memory.ended = Some(Ended::host_failed(epoch, run.generation, reason));
            }
            Action::Stop(cause) if good => {
                memory.running = None;
                if let StopCause::Ended(ended) = cause {
                    memory.ended = Some(ended);
                }
            }
            Action::Probe(_) => {
                let reason = "refused".to_owned();
                memory.checks = if good { Checks::Passed } else { Checks::Failed { reason } };
            }
            Action::Discard { epoch } => memory.discarded = good.then_some(epoch),
            Action::DeleteVolume { volume, instance } => {
                if good {
                    memory.deleted.insert((volume, instance));
                }
            }
            Action::Shutdown { .. }
            | Action::Stop(_)
            | Action::Report { .. }
            | Action::Prefetch { .. }
            | Action::CancelFetch
            | Action::CancelStart => {}
        }
        self.finished.insert(vm.clone());
    }

    /// Applies the effect of a finished operation on systemd.
    fn take_effect(&mut self, vm: &VmId, action: &Action, good: bool) {
        match action {
            Action::Start { epoch, run } if good => {
                self.pid += 1;
                let started = observed_unit(epoch.0, run.generation.0, UnitState::Active);
                let unit = ObservedUnit { vm: vm.clone(), main_pid: Some(self.pid), ..started };
                assert_eq!(self.units.insert(vm.clone(), unit), None, "{vm} runs already");
            }
            Action::Stop(_) if good => drop(self.units.remove(vm)),
            _ => {}
        }
    }

    pub(super) fn hang_up(&mut self) {
        self.mail.clear();
        for (vm, _) in std::mem::take(&mut self.open) {
            self.memory.entry(vm).or_default().work = Work::Idle;
        }
    }

    /// A new daemon starts without memory. The old one's operations took effect if `done`.
    pub(super) fn restart(&mut self, done: bool) {
        for (vm, action) in std::mem::take(&mut self.work) {
            self.take_effect(&vm, &action, done);
        }
        let starts = self.starts + 1;
        let pid = self.pid;
        *self = Self { starts, pid, units: std::mem::take(&mut self.units), ..Self::default() };
    }

    pub(super) fn unit_ends(&mut self, vm: &VmId, how: usize) {
        let Some(unit) = self.units.get_mut(vm) else { return };
        match how {
            0 => {
                self.pid += 1;
                (unit.restarts, unit.main_pid) = (unit.restarts + 1, Some(self.pid));
            }
            1 => unit.state = gone(),
            _ => drop(self.units.remove(vm)),
        }
    }
}
