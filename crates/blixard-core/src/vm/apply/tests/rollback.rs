//! Rollback of generations that do not become healthy.

use std::assert_matches;

use blixard_model::definition::{VmKind, VolumeKind};
use blixard_model::{Definition, GenerationNumber};

use crate::apply::tests::{host_failure, no_answer, tap_interface};
use crate::cluster::state::version::StateMachineVersion;
use crate::deploy::progress::{Stage, stages};
use crate::fixture::{
    Cluster, definition, deploy, desired, failed, place, report, restart, running, spec, vm, volume,
};
use crate::model::command::{Command, Outcome, VmChange};
use crate::model::{Desired, EventKind, HealthStatus, VmReport};
use crate::vm::rules::retry::FAILURES_MAX;

fn unhealthy(generation: u64) -> VmReport {
    running(generation, no_answer())
}

/// `web` was healthy with the first spec, and its target is now the second.
fn upgraded(first: Definition, second: Definition) -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy_running("web", 1, first);
    cluster.deploy("web", "b", second);
    cluster
}

fn target(cluster: &Cluster) -> u64 {
    cluster.vm("web").target.0
}

/// Checks whether generation 2 is rolled back when it misses its health deadline.
#[track_caller]
fn check(first: Definition, second: Definition, between: impl FnOnce() -> Vec<Command>, returns: bool) {
    let mut cluster = upgraded(first, second);
    for command in between() {
        cluster.ok(command);
    }
    cluster.ok(report(1, "web", 1, unhealthy(2)));
    assert_eq!(target(&cluster), if returns { 1 } else { 2 });
    assert_eq!(cluster.vm("web").rollback.is_some(), returns);
}

#[test]
fn unhealthy_generation_rolls_back_to_last_healthy() {
    let mut cluster = upgraded(spec(100), spec(100));
    let Outcome::Deployed { vms, .. } = cluster.deploy("web", "c", spec(100)) else { panic!() };
    cluster.ok(report(1, "web", 1, running(3, HealthStatus::Pending)));
    assert_eq!(target(&cluster), 3);
    cluster.ok(report(1, "web", 1, unhealthy(3)));
    assert_eq!(target(&cluster), 1, "generation 2 was never healthy");
    let event = cluster.state.events.iter().next_back().unwrap().kind.clone();
    let from = GenerationNumber(3);
    let to = GenerationNumber(1);
    let reason = "no answer".to_owned();
    assert_eq!(event, EventKind::Rollback { vm: vm("web"), from, to, reason });
    // Later reports about the failed generation change nothing.
    cluster.ok(report(1, "web", 1, unhealthy(3)));
    cluster.ok(report(1, "web", 1, failed(3, "boom")));
    assert_eq!((target(&cluster), cluster.vm("web").failures), (1, 0));
    cluster.ok(place("web", 1, 2));
    cluster.ok(report(1, "web", 2, running(1, HealthStatus::Healthy)));
    let [(_, Stage::Failed(reason))] = &stages(&cluster.state, &vms, &[].into(), &[].into())[..] else {
        panic!()
    };
    assert_eq!(reason, "rolled back to generation 1: generation 3 did not become healthy: no answer");
}

#[test]
fn generation_rolls_back_when_restart_burst_is_used_up() {
    let mut cluster = upgraded(spec(100), spec(100));
    cluster.ok(report(1, "web", 1, failed(2, "boom")));
    assert_eq!((target(&cluster), cluster.vm("web").failures), (1, 0));
    let waiting = crate::scheduler::plan(&cluster.state, cluster.at).waiting;
    assert!(waiting.is_empty(), "the old generation starts without backoff: {waiting:?}");
}

#[test]
fn failure_of_other_or_proven_generation_does_not_roll_back() {
    for before in [running(1, HealthStatus::Healthy), running(2, HealthStatus::Healthy)] {
        let VmReport::Running { generation, .. } = before else { panic!() };
        let mut cluster = upgraded(spec(100), spec(100));
        cluster.ok(report(1, "web", 1, before));
        cluster.ok(report(1, "web", 1, failed(generation.0, "boom")));
        assert_eq!(target(&cluster), 2);
    }
}

/// Rolls back a crashing generation 2, applies the `last` report about generation 1, and returns the deployment's stage.
fn stage_after_rollback(last: Option<VmReport>) -> Stage {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.deploy_running("web", 1, spec(100));
    let Outcome::Deployed { vms, .. } = cluster.deploy("web", "b", spec(100)) else { panic!() };
    cluster.ok(report(1, "web", 1, failed(2, "boom")));
    if let Some(status) = last {
        cluster.ok(place("web", 1, 2));
        cluster.ok(report(1, "web", 2, status));
    }
    stages(&cluster.state, &vms, &[].into(), &[].into()).remove(0).1
}

#[test]
fn deployment_waits_until_rollback_has_finished() {
    let summary = "rolled back to generation 1: generation 2 did not become healthy: boom";
    let failed_too =
        |reason| Stage::Failed(format!("{summary}\ngeneration 1 is not healthy either: {reason}"));
    assert_eq!(stage_after_rollback(None), Stage::Placing(None));
    assert_matches!(stage_after_rollback(Some(running(1, HealthStatus::Pending))), Stage::Checking(_));
    assert_eq!(stage_after_rollback(Some(running(1, HealthStatus::Healthy))), Stage::Failed(summary.into()));
    assert_eq!(stage_after_rollback(Some(unhealthy(1))), failed_too("no answer"));
    assert_eq!(stage_after_rollback(Some(failed(1, "bang"))), failed_too("bang"));
}

#[test]
fn last_healthy_generation_is_never_pruned() {
    let mut cluster = upgraded(spec(100), spec(100));
    for generation in 2..20 {
        cluster.ok(report(1, "web", 1, unhealthy(generation)));
        assert_eq!(target(&cluster), 1, "after {generation}");
        // The host still runs the one that failed.
        cluster.deploy("web", &format!("r{generation}"), spec(100));
    }
}

#[test]
fn version_1_rolls_back_after_five_failed_starts() {
    let mut cluster = upgraded(spec(100), spec(100));
    cluster.state.machine_version = StateMachineVersion::V1;
    cluster.ok(report(1, "web", 1, VmReport::Stopped));
    for epoch in 2..2 + u64::from(FAILURES_MAX) {
        assert_eq!(target(&cluster), 2);
        cluster.ok(place("web", 1, epoch));
        cluster.ok(report(1, "web", epoch, failed(2, "boom")));
    }
    assert_eq!(target(&cluster), 1, "the old generation starts without backoff");
    assert_eq!(cluster.vm("web").failures, 0, "the old generation starts without backoff");
}

#[test]
fn host_failures_roll_back_by_the_health_deadline() {
    let old = StateMachineVersion::V1;
    let new = StateMachineVersion::V9;
    for (version, deadline_ms, attempts) in [(old, 5000, FAILURES_MAX), (new, 120_000, 2), (new, 5000, 1)] {
        let mut second = spec(100);
        second.health.deadline_ms = deadline_ms;
        let mut cluster = upgraded(spec(100), second);
        cluster.state.machine_version = version;
        cluster.ok(report(1, "web", 1, VmReport::Stopped));
        for epoch in 2..2 + u64::from(attempts) {
            assert_eq!(target(&cluster), 2, "version {version}, deadline {deadline_ms}");
            cluster.ok(place("web", 1, epoch));
            cluster.ok(report(1, "web", epoch, host_failure(2, "there is no bridge br1")));
        }
        let after = (target(&cluster), cluster.vm("web").tries());
        assert_eq!(after, (1, 0), "version {version}, deadline {deadline_ms}");
    }
}

#[test]
fn once_healthy_generation_never_rolls_back() {
    let healthy = || vec![report(1, "web", 1, running(2, HealthStatus::Healthy))];
    check(spec(100), spec(100), healthy, false);
    let mut cluster = upgraded(spec(100), spec(100));
    cluster.ok(report(1, "web", 1, unhealthy(2)));
    cluster.ok(report(1, "web", 1, unhealthy(1)));
    assert_eq!(target(&cluster), 1);
}

#[test]
fn first_generation_cannot_roll_back() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.deploy("web", "a", spec(100));
    cluster.ok(place("web", 1, 1));
    cluster.ok(report(1, "web", 1, unhealthy(1)));
    assert_eq!((target(&cluster), &cluster.vm("web").rollback), (1, &None));
}

fn tap() -> Definition {
    Definition { interfaces: vec![tap_interface("vm-web", "02:00:00:00:00:01")], ..spec(100) }
}

#[test]
fn rollback_waits_for_claim_of_other_vm() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    // The host of `zed` starts its first generation, and reports that late.
    cluster.deploy("zed", "z", tap());
    cluster.ok(place("zed", 2, 1));
    cluster.deploy("zed", "y", spec(100));
    cluster.deploy_running("web", 1, tap());
    cluster.deploy("web", "b", tap());
    cluster.ok(report(2, "zed", 1, running(1, HealthStatus::Pending)));
    cluster.ok(report(1, "web", 1, unhealthy(2)));
    assert_eq!(target(&cluster), 2);
    cluster.ok(report(2, "zed", 1, running(2, HealthStatus::Pending)));
    cluster.ok(report(1, "web", 1, unhealthy(2)));
    assert_eq!(target(&cluster), 1);
}

fn with_volume(size_mib: u64) -> Definition {
    Definition { disks: vec![volume("v", size_mib, VolumeKind::Ephemeral)], ..spec(100) }
}

#[test]
fn grown_or_added_volume_is_rolled_back_from_version_13() {
    for first in [spec(100), with_volume(4)] {
        for (version, generation) in [(StateMachineVersion::V12, 2), (StateMachineVersion::V13, 1)] {
            let mut cluster = upgraded(first.clone(), with_volume(5));
            cluster.state.machine_version = version;
            cluster.ok(report(1, "web", 1, unhealthy(2)));
            assert_eq!(target(&cluster), generation, "version {version}");
        }
    }
}

#[test]
fn rollback_is_skipped_when_disabled_or_impossible() {
    let new = |change: fn(&mut Definition)| {
        let mut new = spec(100);
        change(&mut new);
        new
    };
    check(spec(100), spec(100), Vec::new, true);
    check(spec(100), spec(100), || vec![restart("web")], true);
    check(spec(100), new(|spec| spec.update.rollback = false), Vec::new, false);
    check(spec(100), new(|spec| spec.kind = VmKind::Task), Vec::new, false);
    check(with_volume(5), spec(100), Vec::new, false);
    check(spec(100), spec(100), || vec![desired("web", Desired::Stopped)], false);
    // Other VMs have since taken the old generation's capacity or claims.
    let other = |node| vec![deploy(vec![definition("other", "o", spec(800))]), place("other", node, 1)];
    let replaced = || report(1, "web", 1, running(2, HealthStatus::Pending));
    check(spec(500), spec(100), || [vec![replaced()], other(1)].concat(), false);
    check(spec(500), spec(100), || other(2), true);
    check(tap(), spec(100), || vec![replaced()], true);
    check(tap(), spec(100), || vec![replaced(), deploy(vec![definition("other", "o", tap())])], false);
}

#[test]
fn redeploying_failed_generation_adds_new_one() {
    let mut cluster = upgraded(spec(100), spec(100));
    cluster.ok(report(1, "web", 1, unhealthy(2)));
    let deployed = |outcome| {
        let Outcome::Deployed { vms, .. } = outcome else { panic!() };
        (vms[0].generation.0, vms[0].change)
    };
    assert_eq!(deployed(cluster.deploy("web", "a", spec(100))), (1, VmChange::Unchanged));
    assert_eq!(deployed(cluster.deploy("web", "b", spec(100))), (3, VmChange::Changed));
    assert_eq!(cluster.vm("web").rollback, None);
    cluster.ok(report(1, "web", 1, running(3, HealthStatus::Healthy)));
    assert_eq!(target(&cluster), 3);
}

#[test]
fn reverted_flake_clears_rollback_from_version_9() {
    for (version, remains) in [(1, true), (9, false)] {
        let mut cluster = upgraded(spec(100), spec(100));
        cluster.state.machine_version = StateMachineVersion(version);
        cluster.ok(report(1, "web", 1, unhealthy(2)));
        cluster.deploy("web", "a", spec(100));
        assert_eq!((target(&cluster), cluster.vm("web").rollback.is_some()), (1, remains));
    }
}

#[test]
fn start_time_changes_with_generation_but_not_health() {
    let mut cluster = upgraded(spec(100), spec(100));
    let first = cluster.vm("web").started.unwrap();
    cluster.at.0 += 1000;
    cluster.ok(report(1, "web", 1, running(2, HealthStatus::Pending)));
    let second = cluster.vm("web").started.unwrap();
    cluster.at.0 += 1000;
    cluster.ok(report(1, "web", 1, running(2, HealthStatus::Healthy)));
    assert!(second > first);
    assert_eq!(cluster.vm("web").started, Some(second));
}
