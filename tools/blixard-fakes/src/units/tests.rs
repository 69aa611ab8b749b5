//! Tests of the fake unit manager: the contract and fault injection.

use blixard_model::unit::StopUnitName;
use futures_util::StreamExt;

use super::contract::{Fixture, unit_manager_contract};
use super::*;

fn argv(program: &str) -> Vec<String> {
    vec![program.to_owned()]
}

fn fixture() -> Fixture {
    Fixture {
        state_dir: "/var/lib/contract".to_owned(),
        runtime_dir: "/run/contract".to_owned(),
        runs: argv("/bin/runs"),
        never_ready: argv("/bin/never-ready"),
        fails: argv("/bin/fails"),
        completes: argv("/bin/completes"),
        missing: argv("/bin/missing"),
    }
}

fn units() -> FakeUnits {
    let units = FakeUnits::new();
    units.program("/bin/never-ready", FakeProgram::NeverReady);
    units.program("/bin/fails", FakeProgram::Fails);
    units.program("/bin/completes", FakeProgram::Completes);
    units.program("/bin/missing", FakeProgram::Missing);
    units
}

fn vm() -> VmId {
    "acme/web".parse().unwrap()
}

fn restarted(burst: u32) -> TransientUnit {
    TransientUnit {
        restart: RestartPolicy::Always { delay_ms: 0, burst, within_ms: 1 },
        ..fixture().unit(&vm(), &fixture().runs)
    }
}

#[tokio::test]
async fn fake_satisfies_unit_manager_contract() {
    unit_manager_contract(&units(), &fixture()).await.unwrap();
}

#[tokio::test]
async fn unit_restarts_until_start_limit() {
    let units = units();
    units.start(restarted(2)).await.unwrap();
    units.exit(&vm());
    let unit = units.unit(&vm()).unwrap();
    assert_eq!((unit.restarts, unit.main_pid, unit.state), (1, Some(2), UnitState::Active));
    units.exit(&vm());
    assert_eq!(units.unit(&vm()), None);
}

#[tokio::test]
async fn injected_failure_affects_one_call_only() {
    let units = units();
    let unreachable = || UnitError::Unreachable { reason: "because".to_owned() };
    units.fail_next(Operation::Observe, unreachable());
    units.fail_next(Operation::Start, unreachable());
    assert!(units.start(restarted(1)).await.is_err());
    assert!(units.observe().await.is_err());
    assert_eq!(units.observe().await.unwrap(), []);
    units.start(restarted(1)).await.unwrap();
    let starts = UnitCall::Start(Box::new(restarted(1)));
    assert_eq!(units.calls(), [starts.clone(), starts]);
}

#[tokio::test]
async fn adopted_unit_is_observed_unchanged() {
    let units = units();
    let mut changes = units.changes();
    let left = ObservedUnit {
        vm: vm(),
        epoch: None,
        generation: None,
        state: UnitState::Deactivating,
        last_exit: None,
        restarts: 4,
        main_pid: None,
        environment: BTreeMap::new(),
    };
    units.adopt(left.clone());
    assert_eq!(units.observe().await.unwrap(), [left]);
    assert_eq!(changes.next().await, Some(UnitChange::Unit(vm())));
}

#[tokio::test]
async fn lagging_subscriber_receives_any_change() {
    let units = units();
    let mut changes = units.changes();
    for _ in 0..=CHANGE_BUFFER_LEN {
        units.exit(&vm());
    }
    assert_eq!(changes.next().await, Some(UnitChange::Any));
}

#[tokio::test]
async fn shutdown_ends_program() {
    let units = units();
    units.start(restarted(3)).await.unwrap();
    let before = units.unit(&vm()).unwrap();
    let order = GracefulStop {
        run: RunUnitName::of(&vm()),
        name: StopUnitName::of(&vm()),
        slice: "blixard-default.slice".to_owned(),
        account: None,
        program: "/shutdown".to_owned(),
        environment: BTreeMap::new(),
        working_directory: "/state".to_owned(),
        runtime_directory: "/run/vm".to_owned(),
        main_pid: before.main_pid.unwrap(),
        timeout_ms: 1000,
    };
    assert_eq!(units.shutdown(order).await.unwrap(), ShutdownOutcome::Ended);
    assert_eq!(units.unit(&vm()).unwrap().restarts, 1, "the restart policy restarts the unit");
}
