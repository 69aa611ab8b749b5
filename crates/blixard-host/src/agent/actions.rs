//! Plans the next action of each VM, and begins it.

use std::time::Duration;

use blixard_core::fencing::assignment::Intent;
use blixard_core::host::reconcile::{self, Action, Prefetch, Work};
use blixard_core::ports::units::ObservedUnit;
use blixard_core::time::{BootMillis, UnixMillis};
use blixard_model::VmId;
use tokio::time::Instant;

use super::Agent;
use super::slot::Task;
use crate::execute::activate::activate;
use crate::execute::shutdown::{ShutdownOrder, shutdown};
use crate::execute::start::{StartOrder, start};
use crate::execute::stop::stop;
use crate::execute::switch::Switch;
use crate::execute::{Outcome, cleanup, fetch, unless_cancelled};

impl Agent {
    /// Computes the next actions with `blixard-core` and starts them.
    pub(super) fn plan(&mut self) {
        self.plan_at = None;
        if !self.observation.is_valid || self.is_shutting_down() {
            return;
        }
        let Some(granted) = self.gate.assignments() else { return };
        let now = self.host.clock.boot();
        let wanted =
            granted.assignments.iter().filter(|(_, assignment)| matches!(assignment.intent, Intent::Run(_)));
        let is_up = |vm: &VmId| self.units.get(vm).is_some_and(ObservedUnit::is_up);
        let stopped = wanted.map(|(vm, _)| vm).filter(|vm| !is_up(vm));
        self.host.stopped.send_replace(stopped.cloned().collect());
        let plan = reconcile::plan(granted, &self.units, &self.slots, now);
        self.plan_at = plan.again_at.map(|at| Instant::now() + Duration::from_millis(at.since(now)));
        let mut cleanups = Vec::new();
        self.slots.retain(|vm, slot| {
            let unit = self.units.get(vm);
            let running = unit.and_then(|unit| unit.generation);
            match granted.assignments.get(vm).map(|assignment| &assignment.intent) {
                Some(Intent::Kill) => slot.cancel(Task::Shutdown),
                // A guest that is about to be replaced keeps its own expectations.
                Some(Intent::Run(run))
                    if running.is_some() && [Some(run.generation), run.continues].contains(&running) =>
                {
                    slot.expectations.send_replace(run.expectations.clone());
                }
                _ => {}
            }
            let unneeded = slot.files.unneeded(vm, granted, unit, &slot.memory);
            if !unneeded.is_empty() && !plan.actions.contains_key(vm) {
                cleanups.push((vm.clone(), unneeded));
            }
            slot.memory.is_busy() || unit.is_some() || granted.concerns(vm) || slot.keep_only_files()
        });
        for vm in &plan.obsolete {
            self.slot(vm).cancel(Task::Prefetch);
        }
        for (vm, action) in plan.actions {
            if self.lease.host.allows(&action, now) {
                self.begin(&vm, action, now);
            }
        }
        for (vm, unneeded) in cleanups {
            self.spawn_busy(&vm, cleanup::clean(self.host.clone(), vm.clone(), unneeded));
        }
    }

    pub(super) fn begin(&mut self, vm: &VmId, action: Action, now: BootMillis) {
        self.traces.on_action(vm, &action, self.gate.assignments());
        if matches!(
            action,
            Action::Start { .. } | Action::Receive { .. } | Action::Stop(_) | Action::Shutdown { .. }
        ) {
            self.observation.begin_action(vm.clone());
            self.slot(vm).end_checks();
        }
        let (host, is_reserved) = (self.host.clone(), matches!(action, Action::Receive { .. }));
        let slot = self.slot(vm);
        match action {
            Action::Fetch { epoch, run } => {
                slot.memory.work = Work::Fetching { epoch, generation: run.generation };
                slot.files.generations.insert(run.generation);
                let cancel = slot.begin(Task::Fetch);
                let work = fetch::fetch(host, vm.clone(), epoch, *run);
                self.spawn(vm, async move {
                    unless_cancelled(&cancel, work).await.unwrap_or(Outcome::FetchCancelled)
                });
            }
            Action::Prefetch { epoch, wanted, fetch } => {
                slot.memory.prefetch = Some(Prefetch { epoch, generation: wanted.generation, outcome: None });
                slot.files.generations.insert(wanted.generation);
                let cancel = slot.begin(Task::Prefetch);
                let work = fetch::prefetch(host, vm.clone(), *wanted, fetch);
                self.spawn(vm, async move {
                    unless_cancelled(&cancel, work).await.unwrap_or(Outcome::PrefetchCancelled)
                });
            }
            Action::Start { epoch, run } | Action::Receive { epoch, run } => {
                slot.memory.work = Work::Starting { epoch, generation: run.generation };
                slot.files.generations.insert(run.generation);
                slot.files.state_dir = true;
                slot.started_at = Some(host.clock.wall());
                let cancel = slot.begin(Task::Start);
                let lease = self.lease_for_start(vm, now);
                let order = StartOrder { epoch, run: *run, lease, cancel, is_reserved };
                self.spawn(vm, start(host, vm.clone(), order));
            }
            Action::Activate { epoch } => self.spawn_busy(vm, activate(host, vm.clone(), epoch)),
            Action::Switch { epoch, run, record } => {
                slot.memory.work = Work::Switching { epoch };
                slot.end_checks();
                let cancel = slot.begin(Task::Start);
                self.spawn(vm, Switch { host, vm: vm.clone(), run: *run, record, cancel }.run());
            }
            Action::CancelFetch => slot.cancel(Task::Fetch),
            Action::CancelStart => slot.cancel(Task::Start),
            Action::Stop(cause) => {
                let since = self.running_since(vm, now);
                self.spawn_busy(vm, stop(host, vm.clone(), cause, since));
            }
            Action::Shutdown { epoch, ask, cause } => {
                let cancel = slot.begin(Task::Shutdown);
                let order =
                    ShutdownOrder { epoch, ask: *ask, cause, since: self.running_since(vm, now), cancel };
                self.spawn_busy(vm, shutdown(host, vm.clone(), order));
            }
            Action::Probe(run) => self.start_checks(vm, &run),
            Action::Discard { epoch } => self.spawn_busy(vm, cleanup::discard(host, vm.clone(), epoch)),
            Action::DeleteVolume { volume, instance } => {
                self.spawn_busy(vm, cleanup::delete_volume(host, vm.clone(), volume, instance));
            }
            Action::Report { epoch, report } => self.send_report(vm, epoch, report),
        }
    }

    fn spawn(&mut self, vm: &VmId, action: impl Future<Output = Outcome> + Send + 'static) {
        let vm = vm.clone();
        self.actions.spawn(async move { (vm, action.await) });
    }

    /// Spawns an action that the plan does not cancel.
    fn spawn_busy(&mut self, vm: &VmId, action: impl Future<Output = Outcome> + Send + 'static) {
        self.slot(vm).memory.work = Work::Busy;
        self.spawn(vm, action);
    }

    /// The wall-clock time at which a VM was started, or was first seen if it was adopted.
    fn running_since(&mut self, vm: &VmId, now: BootMillis) -> UnixMillis {
        let wall = self.host.clock.wall();
        let slot = self.slot(vm);
        let ago = slot.memory.running.map_or(0, |started| now.since(started.at));
        slot.started_at.unwrap_or(UnixMillis(wall.0.saturating_sub(ago)))
    }
}
