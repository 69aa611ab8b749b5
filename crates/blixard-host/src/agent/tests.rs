//! Tests cancelled actions, and the lifetime of a slot.

use std::collections::BTreeSet;

use async_trait::async_trait;
use blixard_core::fencing::assignment::{Assignment, Intent};
use blixard_core::fencing::grant::Grant;
use blixard_core::host::reconcile::{Action, Ended, Exit, StopCause, VmFiles};
use blixard_core::ports::BoxStream;
use blixard_core::ports::units::{
    GracefulStop, ShutdownOutcome, TransientUnit, UnitChange, UnitError, UnitManager,
};
use blixard_fakes::units::{FakeUnits, Operation};
use blixard_model::GenerationNumber;
use blixard_model::unit::{RunUnitName, StopUnitName};

use super::*;
use crate::fixture::{first_grant, idle_host, order};

const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// Units whose guest ignores shutdown requests. A shutdown lasts until the unit is stopped or the timeout expires.
#[derive(Default)]
struct HungGuest {
    units: FakeUnits,
    stopped: Notify,
}

#[async_trait]
impl UnitManager for HungGuest {
    async fn start(&self, unit: TransientUnit) -> Result<(), UnitError> {
        self.units.start(unit).await
    }

    async fn stop(&self, unit: RunUnitName) -> Result<(), UnitError> {
        self.units.stop(unit).await.map(|()| self.stopped.notify_one())
    }

    async fn shutdown(&self, _: GracefulStop) -> Result<ShutdownOutcome, UnitError> {
        let stopped = tokio::time::timeout(STOP_TIMEOUT, self.stopped.notified()).await;
        let runs = ShutdownOutcome::Runs { reason: "timeout".to_owned() };
        Ok(if stopped.is_ok() { ShutdownOutcome::Ended } else { runs })
    }

    async fn observe(&self) -> Result<Vec<ObservedUnit>, UnitError> {
        self.units.observe().await
    }

    async fn observe_vms(&self, vms: BTreeSet<VmId>) -> Result<Vec<ObservedUnit>, UnitError> {
        self.units.observe_vms(vms).await
    }

    fn changes(&self) -> BoxStream<'static, UnitChange> {
        self.units.changes()
    }
}

fn graceful_shutdown(vm: &VmId) -> Action {
    let ask = GracefulStop {
        run: RunUnitName::of(vm),
        name: StopUnitName::of(vm),
        slice: String::new(),
        account: None,
        program: "/bin/shutdown".to_owned(),
        environment: BTreeMap::new(),
        working_directory: String::new(),
        runtime_directory: String::new(),
        main_pid: 1,
        timeout_ms: 90_000,
    };
    let ended = Ended::failed(Epoch(1), GenerationNumber(0), "stopped on request".to_owned());
    Action::Shutdown { epoch: blixard_model::Epoch(1), ask: Box::new(ask), cause: StopCause::Ended(ended) }
}

/// Gives the agent these assignments, and lets it plan.
fn grant(agent: &mut Agent, assignments: BTreeMap<VmId, Assignment>) {
    let now = agent.host.clock.boot();
    let grant = Grant { n: agent.gate.next_heartbeat(now), ..first_grant(assignments) };
    agent.gate.take(grant, now).unwrap();
    agent.observation.is_valid = true;
    agent.plan();
}

async fn finish_action(agent: &mut Agent) {
    let outcome = agent.actions.join_next().await.unwrap();
    agent.on_outcomes(outcome);
}

/// Grants `intent` one second into a graceful shutdown. Returns the time until the VM has stopped, and its report.
async fn shutdown_with(intent: Intent, guest: HungGuest) -> (Duration, Ended) {
    let (dir, vm): (_, VmId) = (tempfile::tempdir().unwrap(), "web".parse().unwrap());
    let host = Host { units: Arc::new(guest), ..idle_host(dir.path()) };
    let mut agent = Agent::new(host, Arc::default());
    let (started, now) = (Instant::now(), agent.host.clock.boot());
    agent.begin(&vm, graceful_shutdown(&vm), now);
    assert!(tokio::time::timeout(Duration::from_secs(1), agent.actions.join_next()).await.is_err());

    grant(&mut agent, [(vm, Assignment { epoch: Epoch(1), intent })].into());
    assert_eq!(agent.actions.len(), 1, "a second action runs beside the shutdown");
    let (_, outcome) = agent.actions.join_next().await.unwrap().unwrap();
    let Outcome::Ended(ended) = outcome else { panic!("{outcome:?}") };
    (started.elapsed(), ended)
}

#[tokio::test(start_paused = true)]
async fn forced_stop_interrupts_graceful_shutdown() {
    let (elapsed, ended) = shutdown_with(Intent::Kill, HungGuest::default()).await;
    assert_eq!((elapsed.as_secs(), &*ended.reason), (1, "stopped on request"));
}

#[tokio::test(start_paused = true)]
async fn repeated_graceful_stop_waits_for_timeout() {
    let (elapsed, ended) = shutdown_with(Intent::Stop, HungGuest::default()).await;
    assert_eq!((elapsed, ended.exit), (STOP_TIMEOUT, Exit::Killed));
}

#[tokio::test(start_paused = true)]
async fn failed_kill_is_retried_before_shutdown_timeout() {
    let guest = HungGuest::default();
    guest.units.fail_next(Operation::Stop, UnitError::Unreachable { reason: "bus closed".to_owned() });
    let (elapsed, _) = shutdown_with(Intent::Kill, guest).await;
    assert_eq!(elapsed.as_secs(), 2);
}

#[tokio::test]
async fn cancelled_fetch_takes_no_further_step() {
    let dir = tempfile::tempdir().unwrap();
    let mut agent = Agent::new(idle_host(dir.path()), Arc::default());
    let vm: VmId = "web".parse().unwrap();
    let now = agent.host.clock.boot();
    // This fetch would fail at its first step, and the failure would end the epoch.
    agent.begin(&vm, Action::Fetch { epoch: Epoch(1), run: Box::new(order(1, 1).run) }, now);
    agent.begin(&vm, Action::CancelFetch, now);
    assert!(agent.slots[&vm].memory.is_busy(), "another action could overlap the fetch");
    finish_action(&mut agent).await;
    assert!(agent.actions.is_empty() && !agent.slots[&vm].memory.is_busy());
}

#[tokio::test]
async fn slot_is_dropped_with_the_last_file() {
    let dir = tempfile::tempdir().unwrap();
    let mut agent = Agent::new(idle_host(dir.path()), Arc::default());
    let vm: VmId = "web".parse().unwrap();
    agent.slot(&vm).files = VmFiles { generations: [GenerationNumber(1)].into(), state_dir: true };
    grant(&mut agent, BTreeMap::new());
    assert!(!agent.slots[&vm].files.is_empty(), "the files were forgotten before their removal");
    finish_action(&mut agent).await;
    agent.plan();
    assert!(agent.slots.is_empty() && agent.actions.is_empty());
}
