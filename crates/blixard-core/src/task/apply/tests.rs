//! The lifecycle of a task: it runs to completion once per generation, and is retried if it fails.

mod runs;

use std::assert_matches;

use blixard_model::definition::{Restart, VmKind};
use blixard_model::{Definition, Epoch, GenerationNumber, NodeId};

use crate::deploy::progress::{Stage, stages};
use crate::fixture::{Cluster, desired, failed, lost, place, report, restart, running, spec, vm};
use crate::model::command::{Command, FenceCommand, Outcome};
use crate::model::rejection::Rejection;
use crate::model::{Desired, Eligibility, HealthStatus, VmReport};
use crate::scheduler;
use crate::scheduler::drain::{self, DrainBlocker};
use crate::time::UnixMillis;
use crate::vm::state::pending::WaitingOn;

/// A task with three attempts, and delays of 2 s and 4 s.
fn task() -> Definition {
    let restart = Restart { delay_ms: 2000, burst: 3, within_ms: 60_000 };
    Definition { kind: VmKind::Task, restart, ..spec(100) }
}

fn succeeded(generation: u64) -> VmReport {
    VmReport::Succeeded { generation: GenerationNumber(generation) }
}

fn runs(cluster: &mut Cluster, epoch: u64, generation: u64) {
    cluster.ok(place("job", 1, epoch));
    cluster.ok(report(1, "job", epoch, running(generation, HealthStatus::Healthy)));
}

/// A task that has succeeded.
fn done() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy_running("job", 1, task());
    cluster.ok(report(1, "job", 1, succeeded(1)));
    cluster
}

fn planned(cluster: &Cluster, now: u64) -> Vec<Epoch> {
    let plan = scheduler::plan(&cluster.state, UnixMillis(now));
    plan.placements.iter().map(|placement| placement.epoch).collect()
}

fn waits(cluster: &Cluster, now: u64) -> Option<WaitingOn> {
    scheduler::plan(&cluster.state, UnixMillis(now)).waiting.remove(&vm("job"))
}

#[test]
fn succeeded_task_is_not_placed_again() {
    let mut cluster = done();
    assert_eq!((planned(&cluster, u64::MAX), waits(&cluster, 0)), (vec![], None));
    assert_eq!(cluster.apply(place("job", 2, 2)), Err(Rejection::NotWanted { vm: vm("job") }));
    // Neither an identical deployment nor the loss of its host changes that.
    assert_matches!(cluster.deploy("job", "a", task()), Outcome::Deployed { .. });
    cluster.ok(lost(1));
    assert_eq!(planned(&cluster, u64::MAX), []);
}

#[test]
fn new_generation_or_start_reruns_task() {
    let mut cluster = done();
    cluster.deploy("job", "b", task());
    assert_eq!(planned(&cluster, 0), [Epoch(2)]);
    for again in [desired("job", Desired::Running), restart("job")] {
        let mut cluster = done();
        assert_matches!(cluster.ok(again.clone()), Outcome::Changed { .. });
        assert_eq!(planned(&cluster, 0), [Epoch(2)]);
        assert_eq!(cluster.ok(again), Outcome::Unchanged, "it is about to run");
    }
}

#[test]
fn success_of_old_generation_does_not_finish_task() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.deploy_running("job", 1, task());
    cluster.deploy("job", "b", task());
    cluster.ok(report(1, "job", 1, succeeded(1)));
    assert_eq!(planned(&cluster, 0), [Epoch(2)]);
}

#[test]
fn task_on_lost_host_reruns_elsewhere() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy_running("job", 1, task());
    cluster.ok(lost(1));
    let plan = scheduler::plan(&cluster.state, UnixMillis(0));
    let [placement] = &plan.placements[..] else { panic!("{plan:?}") };
    assert_eq!((placement.node, placement.epoch), (NodeId(2), Epoch(2)));
    // A late report from the old host is for an ended epoch.
    let late = cluster.apply(report(1, "job", 1, succeeded(1)));
    assert!(late.is_err(), "{late:?}");
}

#[test]
fn failing_task_retries_with_exponential_backoff() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.at = UnixMillis(1000);
    cluster.deploy("job", "a", task());
    for (epoch, until) in [(1, 3000), (2, 5000)] {
        // Being healthy for a while does not reset the attempts.
        runs(&mut cluster, epoch, 1);
        cluster.ok(report(1, "job", epoch, failed(1, "panic")));
        let waiting =
            WaitingOn::Backoff { failures: u32::try_from(epoch).unwrap(), until: UnixMillis(until) };
        assert_eq!((planned(&cluster, until - 1), waits(&cluster, until - 1)), (vec![], Some(waiting)));
        assert_eq!(planned(&cluster, until), [Epoch(epoch + 1)]);
    }
    runs(&mut cluster, 3, 1);
    cluster.ok(report(1, "job", 3, failed(1, "panic")));
    assert_eq!(waits(&cluster, u64::MAX), Some(WaitingOn::Operator { failures: 3 }));
    cluster.ok(desired("job", Desired::Running));
    assert_eq!(planned(&cluster, 0), [Epoch(4)]);
}

#[test]
fn finished_task_reruns_for_restart_but_not_move() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy_running("job", 1, task());
    cluster.ok(restart("job"));
    cluster.ok(report(1, "job", 1, succeeded(1)));
    assert_eq!(planned(&cluster, 0), [Epoch(2)]);
    runs(&mut cluster, 2, 1);
    let eligibility = Eligibility::Draining { max_parallel: 1, deadline: Some(UnixMillis(10)) };
    cluster.ok(Command::Fence(FenceCommand::SetEligibility { node: NodeId(1), eligibility }));
    cluster.ok(Command::MoveVm { vm: vm("job"), epoch: Epoch(2) });
    cluster.ok(report(1, "job", 2, succeeded(1)));
    assert_eq!(planned(&cluster, u64::MAX), []);
}

#[test]
fn drain_waits_for_task_until_deadline() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy_running("job", 1, task());
    let eligibility = Eligibility::Draining { max_parallel: 1, deadline: Some(UnixMillis(5000)) };
    cluster.ok(Command::Fence(FenceCommand::SetEligibility { node: NodeId(1), eligibility }));
    let before = drain::plan(&cluster.state, UnixMillis(0));
    assert_eq!((before.moves, before.staying), (vec![], [(vm("job"), DrainBlocker::Task)].into()));
    assert_eq!(drain::plan(&cluster.state, UnixMillis(5000)).moves, [(vm("job"), Epoch(1))]);
    cluster.ok(report(1, "job", 1, succeeded(1)));
    assert_eq!(drain::plan(&cluster.state, UnixMillis(5000)).moves, []);
}

#[test]
fn deployment_waits_for_task_start_not_completion() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    let Outcome::Deployed { vms, .. } = cluster.deploy("job", "a", task()) else { panic!() };
    let mut reached = Vec::new();
    cluster.ok(place("job", 1, 1));
    for status in [running(1, HealthStatus::Pending), running(1, HealthStatus::Healthy), succeeded(1)] {
        cluster.ok(report(1, "job", 1, status));
        let stage = stages(&cluster.state, &vms, &[].into(), &[].into()).remove(0).1;
        reached.push((stage.is_final(), stage.is_good(), stage));
    }
    let node = NodeId(1);
    let expected = [
        (false, false, Stage::Checking(node)),
        (true, true, Stage::Runs(node)),
        (true, true, Stage::Succeeded),
    ];
    assert_eq!(reached, expected);
}
