//! Draining, round by round.

use std::assert_matches;
use std::fmt::Write as _;

use super::*;
use crate::fixture::{Cluster, desired, failed, place, report, running, set_eligibility, spec, vm};
use crate::model::command::{Command, FenceCommand};
use crate::model::{Desired, HealthStatus, VmReport};
use crate::scheduler;

fn draining(max_parallel: u32, deadline: Option<u64>) -> Eligibility {
    Eligibility::Draining { max_parallel, deadline: deadline.map(UnixMillis) }
}

/// Completes every requested standby copy immediately.
fn copy_all(cluster: &mut Cluster) {
    loop {
        let copies = plan(&cluster.state, UnixMillis(0)).copies;
        if copies.is_empty() {
            return;
        }
        for copy in &copies {
            cluster.copy(copy, None);
        }
    }
}

/// The plan once all standby copies exist.
fn shown(cluster: &Cluster, now: u64) -> String {
    let mut cluster = cluster.clone();
    copy_all(&mut cluster);
    shown_now(&cluster, now)
}

fn shown_now(cluster: &Cluster, now: u64) -> String {
    let plan = plan(&cluster.state, UnixMillis(now));
    let mut out = String::new();
    for (vm, epoch) in &plan.moves {
        let _ = writeln!(out, "{vm} leaves at {epoch}");
    }
    for copy in &plan.copies {
        let _ = writeln!(out, "{} gets {}", copy.node.map_or(0, |node| node.0), copy.vm);
    }
    for (vm, stays) in &plan.staying {
        let _ = writeln!(out, "{vm} stays: {stays}");
    }
    if let Some(at) = plan.again_at {
        let _ = writeln!(out, "again at {}", at.0);
    }
    out
}

/// Three VMs on host 1. Host 2 has capacity for two of them, and host 3 for one.
fn cluster(max_parallel: u32, deadline: Option<u64>) -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 200), (3, 100)]);
    for name in ["a", "b", "c"] {
        cluster.deploy_running(name, 1, spec(100));
    }
    cluster.ok(set_eligibility(1, draining(max_parallel, deadline)));
    cluster
}

/// Acts as the leader: applies moves, then placements. Returns where each VM was placed.
fn lead(cluster: &mut Cluster) -> Vec<(String, u64)> {
    copy_all(cluster);
    for (vm, epoch) in plan(&cluster.state, UnixMillis(0)).moves {
        cluster.ok(Command::MoveVm { vm, epoch });
    }
    let placements = scheduler::plan(&cluster.state, UnixMillis(u64::MAX)).placements;
    let placed =
        placements.iter().map(|placement| (placement.vm.name().to_string(), placement.node.0)).collect();
    cluster.place_all(placements);
    placed
}

#[test]
fn each_vm_leaves_after_previous_is_healthy() {
    let mut cluster = cluster(1, None);
    insta::assert_snapshot!(shown(&cluster, 0), @"
    default/a leaves at 1
    default/b stays: the drain is waiting for default/a to move and become healthy
    default/c stays: the drain is waiting for default/a to move and become healthy
    ");
    assert_eq!(lead(&mut cluster), vec![], "it is not placed again before it has stopped");
    insta::assert_snapshot!(shown(&cluster, 0), @"
    default/a stays: the VM is stopping
    default/b stays: the drain is waiting for default/a to move and become healthy
    default/c stays: the drain is waiting for default/a to move and become healthy
    ");
    cluster.ok(report(1, "a", 1, VmReport::Stopped));
    assert_eq!(lead(&mut cluster), [("a".to_owned(), 2)]);
    assert_eq!(cluster.vm("a").last_epoch, Epoch(2));
    cluster.ok(report(2, "a", 2, running(1, HealthStatus::Pending)));
    insta::assert_snapshot!(shown(&cluster, 0), @"
    default/b stays: the drain is waiting for default/a to move and become healthy
    default/c stays: the drain is waiting for default/a to move and become healthy
    ");
    cluster.ok(report(2, "a", 2, running(1, HealthStatus::Healthy)));
    insta::assert_snapshot!(shown(&cluster, 0), @"
    default/b leaves at 1
    default/c stays: the drain is waiting for default/b to move and become healthy
    ");
}

#[test]
fn failed_vm_pauses_drain_until_stopped() {
    let mut cluster = cluster(1, None);
    lead(&mut cluster);
    cluster.ok(report(1, "a", 1, VmReport::Stopped));
    lead(&mut cluster);
    cluster.ok(report(2, "a", 2, failed(1, "boom")));
    insta::assert_snapshot!(shown(&cluster, 0), @"
    default/b stays: the drain is waiting for default/a to move and become healthy
    default/c stays: the drain is waiting for default/a to move and become healthy
    ");
    cluster.ok(desired("a", Desired::Stopped));
    insta::assert_snapshot!(shown(&cluster, 0), @"
    default/b leaves at 1
    default/c stays: the drain is waiting for default/b to move and become healthy
    ");
}

#[test]
fn returned_vm_does_not_count_as_moving() {
    let mut cluster = cluster(1, None);
    lead(&mut cluster);
    cluster.ok(set_eligibility(1, Eligibility::Open));
    cluster.ok(report(1, "a", 1, VmReport::Stopped));
    cluster.start_on("a", 1, 2);
    cluster.ok(set_eligibility(1, draining(1, None)));
    insta::assert_snapshot!(shown(&cluster, 0), @"
    default/a leaves at 2
    default/b stays: the drain is waiting for default/a to move and become healthy
    default/c stays: the drain is waiting for default/a to move and become healthy
    ");
}

#[test]
fn vm_without_destination_stays_until_deadline() {
    let mut cluster = cluster(9, Some(5000));
    cluster.deploy("d", "a", spec(100));
    cluster.ok(set_eligibility(1, Eligibility::Open));
    cluster.ok(place("d", 1, 1));
    cluster.ok(set_eligibility(1, draining(9, Some(5000))));
    insta::assert_snapshot!(shown(&cluster, 4999), @"
    default/a leaves at 1
    default/b leaves at 1
    default/c leaves at 1
    default/d stays: no eligible node: n1: the host accepts no new VMs; n2: the VM needs 100 MiB of memory, but the host has 0 free; n3: the VM needs 100 MiB of memory, but the host has 0 free
    again at 5000
    ");
    insta::assert_snapshot!(shown(&cluster, 5000), @"
    default/a leaves at 1
    default/b leaves at 1
    default/c leaves at 1
    default/d leaves at 1
    ");
}

#[test]
fn moving_vms_keep_their_reserved_capacity() {
    // Two may move at once. The other hosts have capacity for exactly three.
    let mut cluster = cluster(2, None);
    lead(&mut cluster);
    cluster.ok(report(1, "a", 1, VmReport::Stopped));
    insta::assert_snapshot!(shown(&cluster, 0), @"
    default/b stays: the VM is stopping
    default/c stays: the drain is waiting for default/a, default/b to move and become healthy
    ");
    cluster.ok(set_eligibility(1, draining(3, None)));
    insta::assert_snapshot!(shown(&cluster, 0), @"
    default/c leaves at 1
    default/b stays: the VM is stopping
    ");
    // With one host fewer, the moving VMs take the remaining capacity.
    cluster.ok(set_eligibility(2, Eligibility::Cordoned));
    insta::assert_snapshot!(shown(&cluster, 0), @"
    default/b stays: the VM is stopping
    default/c stays: no eligible node: n1: the host accepts no new VMs; n2: the host accepts no new VMs; n3: the VM needs 100 MiB of memory, but the host has 0 free
    ");
}

#[test]
fn move_applies_to_one_epoch_only() {
    let mut cluster = cluster(1, None);
    let move_at = |epoch| Command::MoveVm { vm: vm("a"), epoch: Epoch(epoch) };
    assert!(cluster.apply(move_at(2)).is_err());
    cluster.ok(move_at(1));
    cluster.ok(report(1, "a", 1, VmReport::Stopped));
    assert!(cluster.apply(move_at(1)).is_err(), "it is on no host");
    lead(&mut cluster);
    assert!(cluster.apply(move_at(1)).is_err(), "it is elsewhere, an epoch later");
    cluster.ok(desired("b", Desired::Stopped));
    assert!(cluster.apply(Command::MoveVm { vm: vm("b"), epoch: Epoch(1) }).is_err());
}

#[test]
fn plan_is_empty_without_draining_host() {
    let mut cluster = cluster(1, None);
    cluster.ok(set_eligibility(1, Eligibility::Cordoned));
    assert_eq!(plan(&cluster.state, UnixMillis(u64::MAX)), DrainPlan::default());
}

#[test]
fn capacity_for_stopping_vm_is_not_reused() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 100)]);
    for name in ["a", "b"] {
        cluster.deploy_running(name, 1, spec(100));
    }
    cluster.ok(set_eligibility(1, draining(2, None)));
    copy_all(&mut cluster);
    assert_eq!(plan(&cluster.state, UnixMillis(0)).moves, [(vm("a"), Epoch(1))]);
    cluster.ok(Command::MoveVm { vm: vm("a"), epoch: Epoch(1) });
    let plan = plan(&cluster.state, UnixMillis(0));
    assert_eq!(plan.moves, [], "b would be stopped without a destination");
    assert_matches!(plan.staying[&vm("b")], DrainBlocker::NoHost(_), "{:?}", plan.staying);
}

#[test]
fn drain_deadline_uses_leader_clock() {
    let mut cluster = cluster(1, None);
    cluster.at = UnixMillis(70_000);
    cluster.ok(Command::Fence(FenceCommand::Drain {
        node: NodeId(1),
        max_parallel: 1,
        within_ms: Some(5000),
        moves_volumes: false,
    }));
    assert_eq!(cluster.state.nodes[&NodeId(1)].eligibility, draining(1, Some(75_000)));
}

#[test]
fn vm_leaves_after_prefetch_or_deadline() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy_running("a", 1, spec(100));
    cluster.ok(set_eligibility(1, draining(1, Some(5000))));
    insta::assert_snapshot!(shown_now(&cluster, 0), @"
    2 gets default/a
    default/a stays: the drain is waiting for n2 to fetch the VM's closure
    again at 5000
    ");
    let asked = plan(&cluster.state, UnixMillis(0)).copies.remove(0);
    cluster.copy(&asked, Some("its disk is full"));
    insta::assert_snapshot!(shown_now(&cluster, 4999), @"
    default/a stays: the drain is waiting for n2 to fetch the VM's closure (last error: its disk is full)
    again at 5000
    ");
    insta::assert_snapshot!(shown_now(&cluster, 5000), @"default/a leaves at 1");
    cluster.copy(&asked, None);
    insta::assert_snapshot!(shown_now(&cluster, 0), @"
    default/a leaves at 1
    again at 5000
    ");
}
