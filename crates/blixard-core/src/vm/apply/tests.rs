//! Placement, reports, stopping and deletion.

mod devices;
mod discard;
mod restart;
mod rollback;

use std::assert_matches;

use blixard_model::{Epoch, GenerationNumber, NodeId, RequestId};

use crate::apply::tests::{no_answer, scene};
use crate::fixture::{Cluster, delete, desired, failed, place, report, running, session, spec, starting, vm};
use crate::model::command::{Command, Envelope, Outcome};
use crate::model::rejection::Rejection;
use crate::model::{ClusterState, Desired, EventKind, HealthStatus, Phase, Run, Unplaced, VmReport};
use crate::time::UnixMillis;

fn web_on_host_1() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy("web", "a", spec(600));
    cluster.ok(place("web", 1, 1));
    cluster
}

fn unplaced(why: Unplaced) -> Run {
    Run::Unplaced { why }
}

#[test]
fn reports_advance_placement_phase() {
    let mut cluster = web_on_host_1();
    let generation = GenerationNumber(1);
    let with_health =
        |health: HealthStatus| (Some(running(1, health.clone())), Phase::Running { generation, health });
    for (status, reached) in [
        (None, Phase::Assigned),
        (Some(starting(1)), Phase::Starting { generation }),
        with_health(HealthStatus::Pending),
        with_health(no_answer()),
        with_health(HealthStatus::Healthy),
    ] {
        if let Some(status) = status {
            assert_matches!(cluster.ok(report(1, "web", 1, status.clone())), Outcome::Changed { .. });
            assert_eq!(cluster.ok(report(1, "web", 1, status)), Outcome::Unchanged);
        }
        let placed = Run::Placed { node: NodeId(1), epoch: Epoch(1), phase: reached };
        assert_eq!(cluster.vm("web").run, placed);
    }
}

#[test]
fn outdated_report_is_rejected() {
    let mut cluster = web_on_host_1();
    let late = report(1, "web", 1, starting(1));
    let newer = report(1, "web", 1, running(1, HealthStatus::Healthy));
    cluster.ok(newer.clone());
    let before = cluster.vm("web").clone();
    for overtaken in [late, newer] {
        assert_eq!(cluster.apply(overtaken), Err(Rejection::Overtaken { vm: vm("web") }));
    }
    assert_eq!(*cluster.vm("web"), before);
}

#[test]
fn new_daemon_resets_report_sequence() {
    let mut cluster = web_on_host_1();
    cluster.ok(report(1, "web", 1, running(1, HealthStatus::Healthy)));
    let facts = cluster.state.nodes[&NodeId(1)].session.as_ref().unwrap().facts.clone();
    cluster.ok(session(1, 2, facts));
    assert_eq!(cluster.vm("web").last_report_sequence, 0);
}

#[test]
fn ended_epoch_rejects_late_reports() {
    for end in [VmReport::Stopped, failed(1, "exit-code")] {
        let mut cluster = web_on_host_1();
        cluster.ok(report(1, "web", 1, end.clone()));
        assert_eq!(cluster.vm("web").run.host(), None);
        let other = |node, epoch| {
            let vm = vm("web");
            let node = NodeId(node);
            let epoch = Epoch(epoch);
            Err(Rejection::OtherEpoch { vm, node, epoch })
        };
        for late in [starting(1), running(1, HealthStatus::Healthy), end.clone()] {
            assert_eq!(cluster.apply(report(1, "web", 1, late)), other(1, 1));
        }
        assert_eq!(cluster.apply(place("web", 2, 1)), other(2, 1));
        cluster.ok(place("web", 2, 2));
        for late in [starting(1), running(1, HealthStatus::Healthy), end] {
            assert_eq!(cluster.apply(report(1, "web", 1, late.clone())), other(1, 1));
            assert_eq!(cluster.apply(report(1, "web", 2, late)), other(1, 2));
        }
        assert_eq!(cluster.vm("web").run.host(), Some(NodeId(2)));
        assert_eq!(cluster.vm("web").last_epoch, Epoch(2));
    }
}

#[test]
fn racing_placements_cannot_overcommit_memory() {
    let mut cluster = web_on_host_1();
    cluster.deploy("db", "a", spec(500));
    cluster.deploy("api", "a", spec(500));
    let no_room = |cluster: &mut Cluster, name, node| {
        let refused = cluster.apply(place(name, node, 1));
        assert_matches!(refused, Err(Rejection::InsufficientCapacity { .. }));
    };
    no_room(&mut cluster, "db", 1);
    cluster.ok(place("db", 2, 1));
    cluster.ok(place("api", 2, 1));
    cluster.deploy("last", "a", spec(1));
    no_room(&mut cluster, "last", 2);
    cluster.ok(place("last", 1, 1));
    assert_eq!(cluster.state.usage(NodeId(2)).memory_mib, 1000);
}

#[test]
fn vcpus_are_overcommitted_at_most_sixteen_times() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    let mut wide = spec(1);
    wide.resources.vcpus = 4 * 16;
    cluster.deploy("wide", "a", wide.clone());
    cluster.ok(place("wide", 1, 1));
    cluster.deploy("thin", "a", spec(1));
    assert_matches!(cluster.apply(place("thin", 1, 1)), Err(Rejection::InsufficientCapacity { .. }));
}

#[test]
fn stopping_vm_keeps_capacity_until_stopped() {
    let mut cluster = web_on_host_1();
    cluster.ok(desired("web", Desired::Stopped));
    cluster.deploy("db", "a", spec(500));
    assert_matches!(cluster.apply(place("db", 1, 1)), Err(Rejection::InsufficientCapacity { .. }));
    cluster.ok(report(1, "web", 1, VmReport::Stopped));
    cluster.ok(place("db", 1, 1));
}

#[test]
fn consecutive_failures_reset_when_healthy() {
    let mut cluster = web_on_host_1();
    for epoch in 1..=3 {
        assert_eq!(u64::from(cluster.vm("web").failures), epoch - 1);
        cluster.ok(report(1, "web", epoch, running(1, HealthStatus::Pending)));
        cluster.at = UnixMillis(epoch);
        cluster.ok(report(1, "web", epoch, failed(1, "boom")));
        let why = Unplaced::Failed {
            reason: "boom".into(),
            at: UnixMillis(epoch),
            generation: GenerationNumber(1),
            host_failed: false,
        };
        assert_eq!(cluster.vm("web").run, unplaced(why));
        cluster.ok(place("web", 1, epoch + 1));
    }
    assert_eq!(cluster.vm("web").failures, 3);
    cluster.ok(report(1, "web", 4, running(1, HealthStatus::Healthy)));
    assert_eq!(cluster.vm("web").failures, 0);
    cluster.ok(report(1, "web", 4, failed(1, "boom")));
    assert_eq!(cluster.vm("web").failures, 1);
}

#[test]
fn stop_is_not_counted_as_failure() {
    let mut cluster = web_on_host_1();
    cluster.ok(report(1, "web", 1, failed(1, "boom")));
    cluster.ok(place("web", 1, 2));
    cluster.ok(report(1, "web", 2, VmReport::Stopped));
    assert_eq!(cluster.vm("web").failures, 1);
    assert_eq!(cluster.vm("web").run, unplaced(Unplaced::Stopped));
}

#[test]
fn new_generation_ignores_failures_of_old_one() {
    let mut cluster = web_on_host_1();
    cluster.ok(report(1, "web", 1, failed(1, "boom")));
    cluster.deploy("web", "a", spec(600));
    assert_eq!(cluster.vm("web").failures, 1, "nothing has changed");
    cluster.deploy("web", "b", spec(600));
    assert_eq!(cluster.vm("web").failures, 0);
    cluster.ok(place("web", 1, 2));
    // The host was still running the old generation.
    cluster.ok(report(1, "web", 2, failed(1, "boom")));
    assert_eq!(cluster.vm("web").failures, 0);
    cluster.ok(place("web", 1, 3));
    cluster.ok(report(1, "web", 3, failed(2, "boom")));
    assert_eq!(cluster.vm("web").failures, 1);
}

#[test]
fn starting_failed_vm_retries_immediately() {
    let mut cluster = web_on_host_1();
    cluster.ok(report(1, "web", 1, failed(1, "boom")));
    assert_matches!(cluster.ok(desired("web", Desired::Running)), Outcome::Changed { .. });
    assert_eq!(cluster.vm("web").failures, 0);
    assert_eq!(cluster.vm("web").run, unplaced(Unplaced::Stopped));
    assert_eq!(cluster.ok(desired("web", Desired::Running)), Outcome::Unchanged);
}

#[test]
fn desired_state_does_not_change_placement() {
    let mut cluster = web_on_host_1();
    let before = cluster.vm("web").run.clone();
    for (wanted, changed) in [
        (Desired::Running, false),
        (Desired::Stopped, true),
        (Desired::Stopped, false),
        (Desired::Running, true),
    ] {
        let outcome = cluster.ok(desired("web", wanted));
        assert_eq!(outcome != Outcome::Unchanged, changed, "{wanted:?}");
        assert_eq!(cluster.vm("web").run, before);
        assert_eq!(cluster.vm("web").desired, wanted);
    }
}

#[test]
fn placed_vm_is_removed_only_after_stop() {
    for end in [VmReport::Stopped, failed(1, "boom")] {
        let mut cluster = web_on_host_1();
        cluster.ok(delete("web"));
        assert_eq!(cluster.ok(delete("web")), Outcome::Unchanged);
        assert_eq!(cluster.vm("web").run.host(), Some(NodeId(1)));
        cluster.ok(report(1, "web", 1, running(1, HealthStatus::Healthy)));
        assert!(cluster.state.vms.contains_key(&vm("web")));
        cluster.ok(report(1, "web", 1, end));
        assert!(cluster.state.vms.is_empty());
        let last = cluster.state.events.iter().next_back().unwrap();
        assert_eq!(last.kind, EventKind::Deleted { vm: vm("web") });
    }
}

#[test]
fn recreated_vm_ignores_reports_about_predecessor() {
    let mut cluster = web_on_host_1();
    cluster.ok(delete("web"));
    cluster.ok(report(1, "web", 1, VmReport::Stopped));
    cluster.deploy("web", "b", spec(600));
    let next = cluster.vm("web").last_epoch.next();
    cluster.ok(place("web", 1, next.0));
    // The acknowledgement was lost, so the same daemon reports the end of epoch 1 again.
    let late: Command = report(1, "web", 1, VmReport::Stopped);
    assert_matches!(cluster.apply(late), Err(Rejection::OtherEpoch { .. }));
    assert_eq!(cluster.vm("web").run.host(), Some(NodeId(1)));
}

#[test]
fn long_reasons_are_truncated_at_character_boundary() {
    let long = "é".repeat(5000);
    let cut = "é".repeat(2048);
    let mut cluster = web_on_host_1();
    let health = |reason: &str| HealthStatus::Unhealthy { reason: reason.into() };
    cluster.ok(report(1, "web", 1, running(1, health(&long))));
    let Run::Placed { phase: Phase::Running { health: kept, .. }, .. } = &cluster.vm("web").run else {
        panic!()
    };
    assert_eq!(*kept, health(&cut));
    assert_eq!(cluster.ok(report(1, "web", 1, running(1, health(&long)))), Outcome::Unchanged);
    cluster.ok(report(1, "web", 1, failed(1, &long)));
    let Run::Unplaced { why: Unplaced::Failed { reason, .. } } = &cluster.vm("web").run else { panic!() };
    assert_eq!(*reason, cut.into());
}

#[test]
fn state_round_trips_through_json() {
    let mut cluster = scene();
    cluster.ok(report(1, "placed", 1, running(1, HealthStatus::Healthy)));
    cluster.ok(place("idle", 2, 1));
    cluster.ok(report(2, "idle", 1, failed(1, "boom")));
    cluster.ok(session(2, 2, crate::fixture::facts(1)));
    for refused in
        [place("placed", 1, 7), place("big", 1, 1), delete("ghost"), session(2, 1, crate::fixture::facts(1))]
    {
        assert!(cluster.apply(refused).is_err());
    }
    let json = serde_json::to_string(&cluster.state).unwrap();
    assert_eq!(serde_json::from_str::<ClusterState>(&json).unwrap(), cluster.state);
}

#[test]
fn desired_state_request_is_counted_once() {
    let mut cluster = web_on_host_1();
    let envelope = |call: u8| Envelope {
        request: RequestId([call; 16]),
        at: UnixMillis(1),
        by: None,
        command: desired("web", Desired::Stopped),
    };
    for (call, desired_state_requests) in [(201, 1), (201, 1), (202, 2), (201, 2)] {
        let mut position = cluster.state.applied;
        position.index += 1;
        cluster.state.apply(&envelope(call), position).unwrap();
        assert_eq!(cluster.vm("web").desired_state_requests, desired_state_requests, "after call {call}");
    }
}

#[test]
fn shrunk_vm_frees_capacity_after_replacement() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    for (name, memory_mib) in [("web", 800), ("db", 100)] {
        cluster.deploy_running(name, 1, spec(memory_mib));
    }
    cluster.deploy("web", "b", spec(100));
    cluster.deploy("new", "a", spec(500));
    let planned = |cluster: &Cluster| crate::scheduler::plan(&cluster.state, cluster.at).placements.len();
    assert_eq!(planned(&cluster), 0);
    assert_matches!(cluster.apply(place("new", 1, 1)), Err(Rejection::InsufficientCapacity { .. }));
    let grown = || crate::fixture::deploy(vec![crate::fixture::definition("db", "b", spec(300))]);
    assert_matches!(cluster.apply(grown()), Err(Rejection::NoPlace { .. }));
    cluster.ok(report(1, "web", 1, running(2, HealthStatus::Pending)));
    assert_eq!(planned(&cluster), 1);
    cluster.ok(place("new", 1, 1));
    cluster.ok(grown());
}
