//! An in-memory service manager.
//!
//! It models units, program behaviour and restart counts, but not time: restarts are immediate, and the start limit
//! counts all starts regardless of its window.
//!
//! ```text
//! start ─▶ Active ─ exit ─▶ restart allowed? ─ yes ─▶ Active, restarts + 1
//!            │                      ├─ no ─▶ gone, as with CollectMode=inactive-or-failed
//!            │                      └─ never ─▶ Completed or Ended, until it is stopped
//!            └─ stop ─▶ gone
//! ```

pub mod contract;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::host::unit::{ENV_EPOCH, ENV_GENERATION};
use blixard_core::ports::BoxStream;
use blixard_core::ports::units::{
    GracefulStop, ObservedUnit, RestartPolicy, ShutdownOutcome, TransientUnit, UnitChange, UnitError,
    UnitManager, UnitState,
};
use blixard_model::unit::RunUnitName;
use blixard_model::{Epoch, GenerationNumber, VmId};
use futures_util::stream;
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

/// A reader that lags by more changes than this receives one [`UnitChange::Any`] instead.
const CHANGE_BUFFER_LEN: usize = 1024;

/// What happens when a program is executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FakeProgram {
    /// Runs until it is stopped.
    #[default]
    Runs,
    /// Runs until it is stopped but never reports readiness, so the start job does not finish.
    NeverReady,
    /// Always exits with an error.
    Fails,
    /// Always exits with status 0.
    Completes,
    /// The program does not exist.
    Missing,
}

/// An operation that a test can make fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Start,
    Stop,
    Shutdown,
    Observe,
}

/// A recorded mutating call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnitCall {
    Start(Box<TransientUnit>),
    Stop(RunUnitName),
    Shutdown(Box<GracefulStop>),
}

/// In-memory units. Clones share the same state.
#[derive(Debug, Clone)]
pub struct FakeUnits {
    state: Arc<Mutex<State>>,
    changes: broadcast::Sender<UnitChange>,
}

#[derive(Debug, Default)]
struct State {
    units: BTreeMap<VmId, Unit>,
    programs: BTreeMap<String, FakeProgram>,
    failures: VecDeque<(Operation, UnitError)>,
    calls: Vec<UnitCall>,
    pids: u32,
}

#[derive(Debug)]
struct Unit {
    restart: RestartPolicy,
    seen: ObservedUnit,
}

impl Default for FakeUnits {
    fn default() -> Self {
        Self::new()
    }
}

impl FakeUnits {
    /// Creates a manager with no units, on which every program runs.
    pub fn new() -> Self {
        Self { state: Arc::default(), changes: broadcast::channel(CHANGE_BUFFER_LEN).0 }
    }

    /// Sets how the program at `path` behaves from now on.
    pub fn program(&self, path: &str, does: FakeProgram) {
        self.state.lock().programs.insert(path.to_owned(), does);
    }

    /// Adds an existing unit, as a restarted daemon would find it. The unit is never restarted.
    pub fn adopt(&self, unit: ObservedUnit) {
        let vm = unit.vm.clone();
        let adopted = Unit { restart: RestartPolicy::Never, seen: unit };
        self.state.lock().units.insert(vm.clone(), adopted);
        self.emit(UnitChange::Unit(vm));
    }

    /// Makes the VM's program exit with an error. The unit's restart policy then applies.
    pub fn exit(&self, vm: &VmId) {
        self.state.lock().exit(vm, &ended());
        self.emit(UnitChange::Unit(vm.clone()));
    }

    /// Makes the next operation of this kind fail without any effect. Failures are queued.
    pub fn fail_next(&self, operation: Operation, error: UnitError) {
        self.state.lock().failures.push_back((operation, error));
    }

    /// Returns all mutating calls so far, oldest first, including failed ones.
    pub fn calls(&self) -> Vec<UnitCall> {
        self.state.lock().calls.clone()
    }

    /// Returns the VM's unit, if it is loaded.
    pub fn unit(&self, vm: &VmId) -> Option<ObservedUnit> {
        self.state.lock().units.get(vm).map(|unit| unit.seen.clone())
    }

    fn emit(&self, change: UnitChange) {
        // Fails only if there are no subscribers.
        let _ = self.changes.send(change);
    }

    fn start_unit(&self, unit: &TransientUnit) -> Result<(), UnitError> {
        let vm = vm_of(&unit.name, "start")?;
        let result = {
            let mut state = self.state.lock();
            state.calls.push(UnitCall::Start(Box::new(unit.clone())));
            state.injected(Operation::Start)?;
            state.start(&vm, unit)
        };
        self.emit(UnitChange::Unit(vm));
        result
    }

    fn stop_unit(&self, unit: RunUnitName) -> Result<(), UnitError> {
        let vm = vm_of(&unit, "stop")?;
        let was_loaded = {
            let mut state = self.state.lock();
            state.calls.push(UnitCall::Stop(unit));
            state.injected(Operation::Stop)?;
            state.units.remove(&vm).is_some()
        };
        if was_loaded {
            self.emit(UnitChange::Unit(vm));
        }
        Ok(())
    }

    /// As with systemd, the restart policy restarts the program after the guest has shut down.
    fn ask(&self, order: GracefulStop) -> Result<ShutdownOutcome, UnitError> {
        let vm = vm_of(&order.run, "shutdown")?;
        {
            let mut state = self.state.lock();
            let runs = state.units.get(&vm).is_some_and(|unit| unit.seen.main_pid == Some(order.main_pid));
            state.calls.push(UnitCall::Shutdown(Box::new(order)));
            state.injected(Operation::Shutdown)?;
            if runs {
                state.exit(&vm, &UnitState::Completed);
            }
        }
        self.emit(UnitChange::Unit(vm));
        Ok(ShutdownOutcome::Ended)
    }

    fn observe_units(&self) -> Result<Vec<ObservedUnit>, UnitError> {
        let mut state = self.state.lock();
        state.injected(Operation::Observe)?;
        Ok(state.units.values().map(|unit| unit.seen.clone()).collect())
    }
}

impl State {
    fn injected(&mut self, operation: Operation) -> Result<(), UnitError> {
        let at = self.failures.iter().position(|(which, _)| *which == operation);
        match at.and_then(|at| self.failures.remove(at)) {
            Some((_, error)) => Err(error),
            None => Ok(()),
        }
    }

    fn start(&mut self, vm: &VmId, unit: &TransientUnit) -> Result<(), UnitError> {
        let refused = |reason: &str| UnitError::Refused {
            action: "start",
            unit: unit.name.to_string(),
            reason: reason.to_owned(),
        };
        if self.units.contains_key(vm) {
            return Err(refused("a unit with that name is already loaded"));
        }
        let program = unit.argv.first().ok_or_else(|| refused("the command line is empty"))?;
        let does = self.programs.get(program).copied().unwrap_or_default();
        if does == FakeProgram::Missing {
            return Err(job_failed(unit, "failed"));
        }
        let pid = self.pid();
        let mut started = Unit { restart: unit.restart, seen: observed(vm, unit, pid) };
        if does == FakeProgram::NeverReady {
            started.seen.state = UnitState::Activating;
        }
        self.units.insert(vm.clone(), started);
        let how = if does == FakeProgram::Completes { UnitState::Completed } else { ended() };
        let ends = matches!(does, FakeProgram::Fails | FakeProgram::Completes);
        while ends && self.units.get(vm).is_some_and(|unit| unit.seen.state == UnitState::Active) {
            self.exit(vm, &how);
        }
        Ok(())
    }

    fn exit(&mut self, vm: &VmId, how: &UnitState) {
        let pid = self.pid();
        let Some(unit) = self.units.get_mut(vm) else {
            return;
        };
        match unit.restart {
            RestartPolicy::Always { burst, .. } if unit.seen.restarts + 1 < burst => {
                unit.seen.restarts += 1;
                unit.seen.state = UnitState::Active;
                unit.seen.main_pid = Some(pid);
            }
            RestartPolicy::Always { .. } => {
                self.units.remove(vm);
            }
            RestartPolicy::Never => {
                unit.seen.state = how.clone();
                unit.seen.main_pid = None;
            }
        }
    }

    fn pid(&mut self) -> u32 {
        self.pids += 1;
        self.pids
    }
}

#[async_trait]
impl UnitManager for FakeUnits {
    async fn start(&self, unit: TransientUnit) -> Result<(), UnitError> {
        let mut changes = self.changes.subscribe();
        self.start_unit(&unit)?;
        let vm = vm_of(&unit.name, "start")?;
        let mut boots = false;
        while self.unit(&vm).is_some_and(|unit| unit.state == UnitState::Activating) {
            boots = true;
            let _ = changes.recv().await;
        }
        if boots && self.unit(&vm).is_none() { Err(job_failed(&unit, "canceled")) } else { Ok(()) }
    }

    async fn stop(&self, unit: RunUnitName) -> Result<(), UnitError> {
        self.stop_unit(unit)
    }

    async fn shutdown(&self, order: GracefulStop) -> Result<ShutdownOutcome, UnitError> {
        self.ask(order)
    }

    async fn observe(&self) -> Result<Vec<ObservedUnit>, UnitError> {
        self.observe_units()
    }

    async fn observe_vms(&self, vms: BTreeSet<VmId>) -> Result<Vec<ObservedUnit>, UnitError> {
        let units = self.observe_units()?;
        Ok(units.into_iter().filter(|unit| vms.contains(&unit.vm)).collect())
    }

    fn changes(&self) -> BoxStream<'static, UnitChange> {
        Box::pin(stream::unfold(self.changes.subscribe(), |mut changes| async move {
            match changes.recv().await {
                Ok(change) => Some((change, changes)),
                Err(RecvError::Lagged(_)) => Some((UnitChange::Any, changes)),
                Err(RecvError::Closed) => None,
            }
        }))
    }
}

fn job_failed(unit: &TransientUnit, result: &str) -> UnitError {
    UnitError::Job { action: "start", unit: unit.name.to_string(), result: result.to_owned() }
}

fn ended() -> UnitState {
    UnitState::Ended { result: "exit-code".to_owned() }
}

fn vm_of(unit: &RunUnitName, action: &'static str) -> Result<VmId, UnitError> {
    RunUnitName::vm(unit.as_str()).ok_or_else(|| UnitError::Refused {
        action,
        unit: unit.to_string(),
        reason: "it is not the run unit of a VM".to_owned(),
    })
}

fn observed(vm: &VmId, unit: &TransientUnit, pid: u32) -> ObservedUnit {
    let number = |name: &str| unit.environment.get(name)?.parse().ok();
    ObservedUnit {
        vm: vm.clone(),
        epoch: number(ENV_EPOCH).map(Epoch),
        generation: number(ENV_GENERATION).map(GenerationNumber),
        state: UnitState::Active,
        last_exit: None,
        restarts: 0,
        main_pid: Some(pid),
        environment: unit.environment.clone(),
    }
}

#[cfg(test)]
mod tests;
