//! A running VM moves if its new generation needs another host, and is never stopped for one that fits nowhere.

mod host_policy;
mod standby;

use std::assert_matches;

use blixard_model::definition::{ConstraintOperator, VolumeKind};
use blixard_model::{Definition, GenerationNumber, NodeId};

use crate::fencing::assignment::{Intent, assignments_of};
use crate::fixture::{
    Cluster, constraint, definition, deploy, desired, facts, place, report, running, session, spec, starting,
    vm, volume,
};
use crate::model::command::Command;
use crate::model::rejection::Rejection;
use crate::model::{Desired, HealthStatus, NodeFacts, Resource, Restart, VmReport};
use crate::scheduler::plan;

/// `web` and `db` run on host 1. Both hosts have 1000 MiB of memory and disk, and only host 2 is in zone b.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    for (node, zone) in [(1, "a"), (2, "b")] {
        let mut facts = NodeFacts { disk_mib: Some(1000), ..facts(1000) };
        facts.policy.labels.insert("zone".to_owned(), zone.to_owned());
        cluster.ok(session(node, 1, facts));
    }
    for name in ["web", "db"] {
        cluster.deploy_running(name, 1, spec(100));
    }
    cluster
}

fn in_zone(zone: &str) -> Definition {
    let mut spec = spec(100);
    spec.placement.constraints = vec![constraint("zone", ConstraintOperator::In, &[zone])];
    spec
}

fn with_volume(size_mib: u64, kind: VolumeKind) -> Definition {
    Definition { disks: vec![volume("data", size_mib, kind)], ..spec(100) }
}

fn next(spec: Definition) -> Command {
    deploy(vec![definition("web", "b", spec)])
}

/// The generation assigned to host 1, or `None` if it must stop the VM.
fn assigned_generation(cluster: &Cluster) -> Option<u64> {
    match &assignments_of(&cluster.state, NodeId(1)).assignments[&vm("web")].intent {
        Intent::Run(run) => Some(run.generation.0),
        Intent::Receive(_) | Intent::Stop | Intent::Kill | Intent::Unreadable(_) => None,
    }
}

fn placed(cluster: &Cluster) -> Vec<NodeId> {
    plan(&cluster.state, cluster.at).placements.iter().map(|placement| placement.node).collect()
}

#[test]
fn unplaceable_generation_is_rejected_while_vm_runs() {
    let shared = with_volume(1, VolumeKind::Shared);
    let too_large = with_volume(1001, VolumeKind::Local);
    for (wants, lacks) in [
        (
            in_zone("c"),
            "n1: the host does not match the constraint: label zone in [c]; n2: the host does not match the constraint: label zone in [c]",
        ),
        (
            shared,
            "n1: the host does not have the shared volume data; n2: the host does not have the shared volume data",
        ),
        (
            too_large,
            "n1: the VM needs 1001 MiB of disk, but the host has 1000 free; n2: the VM needs 1001 MiB of disk, but the host has 1000 free",
        ),
        (
            spec(1001),
            "n1: the VM needs 1001 MiB of memory, but the host has 900 free; n2: the VM needs 1001 MiB of memory, but the host has 1000 free",
        ),
    ] {
        let mut cluster = cluster();
        let refused = cluster.apply(next(wants.clone())).unwrap_err();
        assert_matches!(refused, Rejection::NoPlace { .. }, "{refused}");
        let message = format!(
            "VM default/web was not updated, because its new generation cannot be placed: no eligible \
             node: {lacks}"
        );
        assert_eq!(refused.to_string(), message);
        assert_eq!(assigned_generation(&cluster), Some(1));
        // A stopped VM loses nothing by waiting.
        cluster.ok(desired("web", Desired::Stopped));
        cluster.ok(report(1, "web", 1, VmReport::Stopped));
        cluster.ok(next(wants));
        cluster.ok(desired("web", Desired::Running));
        assert!(plan(&cluster.state, cluster.at).waiting.contains_key(&vm("web")));
    }
}

#[test]
fn vm_moves_when_host_cannot_run_new_generation() {
    for wants in [in_zone("b"), spec(950)] {
        let mut cluster = cluster();
        cluster.ok(next(wants));
        assert_eq!(assigned_generation(&cluster), None);
        // A stop and start before it has left does not cancel the move.
        cluster.ok(desired("web", Desired::Stopped));
        cluster.ok(desired("web", Desired::Running));
        assert_eq!(assigned_generation(&cluster), None);
        cluster.ok(report(1, "web", 1, VmReport::Stopped));
        assert_eq!(placed(&cluster), [NodeId(2)]);
    }
}

#[test]
fn leaving_vms_do_not_share_destination_capacity() {
    let mut cluster = cluster();
    let both = |memory_mib| {
        let mut spec = in_zone("b");
        spec.resources.memory_mib = memory_mib;
        deploy(vec![definition("web", "b", spec.clone()), definition("db", "b", spec)])
    };
    let refused = cluster.apply(both(600)).unwrap_err();
    assert_matches!(&refused, Rejection::NoPlace { vm: id, .. } if *id == vm("db"), "{refused}");
    cluster.ok(both(500));
}

#[test]
fn host_that_already_mismatched_causes_no_move() {
    let mut cluster = cluster();
    cluster.ok(next(in_zone("a")));
    cluster.ok(session(1, 2, facts(1000)));
    cluster.ok(deploy(vec![definition("web", "c", in_zone("a"))]));
    assert_eq!(assigned_generation(&cluster), Some(3));
}

#[test]
fn no_rollback_to_generation_unfit_for_host() {
    let mut cluster = cluster();
    cluster.ok(next(in_zone("a")));
    cluster.ok(report(1, "web", 1, running(2, HealthStatus::Healthy)));
    cluster.ok(next(in_zone("b")));
    cluster.ok(report(1, "web", 1, VmReport::Stopped));
    cluster.ok(place("web", 2, 2));
    cluster.ok(report(2, "web", 2, running(3, HealthStatus::Unhealthy { reason: "no answer".into() })));
    assert_eq!(cluster.vm("web").target.0, 3);
}

#[test]
fn capacity_is_freed_when_smaller_generation_starts() {
    let scratch = |size_mib| with_volume(size_mib, VolumeKind::Ephemeral);
    for (large, small, other) in
        [(spec(600), spec(100), spec(700)), (scratch(600), scratch(100), scratch(900))]
    {
        let mut cluster = cluster();
        cluster.ok(next(large));
        cluster.ok(report(1, "web", 1, running(2, HealthStatus::Healthy)));
        cluster.ok(next(small));
        cluster.deploy("other", "a", other);
        let refused = cluster.apply(place("other", 1, 1));
        assert_matches!(refused, Err(Rejection::InsufficientCapacity { .. }));
        // The host reports this once the larger generation has stopped.
        cluster.ok(report(1, "web", 1, starting(3)));
        cluster.ok(place("other", 1, 1));
    }
}

#[test]
fn vm_restarting_for_new_volume_keeps_capacity() {
    for other in [spec(400), with_volume(500, VolumeKind::Local)] {
        let mut cluster = cluster();
        cluster.deploy_running("files", 1, with_volume(100, VolumeKind::Local));
        let mut wants = with_volume(100, VolumeKind::Local);
        wants.disks.push(volume("more", 500, VolumeKind::Local));
        wants.resources.memory_mib = 500;
        cluster.deploy("files", "b", wants);
        // This holds during the shutdown, even if the VM is stopped and started meanwhile.
        cluster.ok(desired("files", Desired::Stopped));
        cluster.ok(desired("files", Desired::Running));
        cluster.deploy("other", "a", other);
        let refused = cluster.apply(place("other", 1, 1));
        assert_matches!(refused, Err(Rejection::InsufficientCapacity { .. }));
        let intent = &assignments_of(&cluster.state, NodeId(1)).assignments[&vm("files")].intent;
        assert_eq!(*intent, Intent::Stop);
        cluster.ok(report(1, "files", 1, VmReport::Stopped));
        cluster.ok(place("files", 1, 2));
    }
}

#[test]
fn pinned_vm_is_placed_before_movable_vm() {
    let mut cluster = cluster();
    let mut tied = with_volume(100, VolumeKind::Local);
    let mut free = in_zone("a");
    for wants in [&mut tied, &mut free] {
        wants.resources = spec(600).resources;
    }
    cluster.deploy_running("files", 1, tied);
    // This VM has waited longer, and sorts first by name.
    cluster.deploy("earlier", "a", free);
    assert_eq!(placed(&cluster), []);
    cluster.ok(desired("files", Desired::Stopped));
    cluster.ok(report(1, "files", 1, VmReport::Stopped));
    cluster.ok(desired("files", Desired::Running));
    let placements = plan(&cluster.state, cluster.at).placements;
    assert_eq!(placements.iter().map(|placement| placement.vm.clone()).collect::<Vec<_>>(), [vm("files")]);
}

#[test]
fn memory_growth_ignores_overcommitted_disk() {
    let mut cluster = cluster();
    let wants = |memory_mib, size_mib| {
        let resources = spec(memory_mib).resources;
        Definition { resources, ..with_volume(size_mib, VolumeKind::Local) }
    };
    let next = |runner, spec| deploy(vec![definition("files", runner, spec)]);
    cluster.ok(next("a", wants(100, 600)));
    cluster.start_on("files", 1, 1);
    cluster.ok(session(1, 1, NodeFacts { disk_mib: Some(500), ..facts(1000) }));
    cluster.ok(next("b", wants(200, 600)));
    assert_eq!(cluster.vm("files").restart, Restart::No);
    for (wants, resource) in [(wants(200, 601), Resource::DiskMib), (wants(900, 600), Resource::MemoryMib)] {
        let refused = cluster.apply(next("c", wants));
        let Err(Rejection::InsufficientCapacity { shortage, .. }) = refused else { panic!("{refused:?}") };
        assert_eq!(shortage.resource, resource);
    }
}

#[test]
fn new_volumes_of_two_vms_are_counted_together() {
    let mut cluster = cluster();
    let with_more = |size_mib| {
        let mut spec = with_volume(100, VolumeKind::Local);
        spec.disks.push(volume("more", size_mib, VolumeKind::Local));
        spec
    };
    for name in ["files", "mail"] {
        cluster.deploy_running(name, 1, with_volume(100, VolumeKind::Local));
    }
    let both =
        |size_mib| deploy(["files", "mail"].map(|name| definition(name, "b", with_more(size_mib))).into());
    cluster.ok(both(300));
    // Both must stop, but have not stopped yet.
    let refused = cluster.apply(both(401));
    assert_matches!(refused, Err(Rejection::InsufficientCapacity { .. }));
    cluster.ok(both(400));
}

#[test]
fn start_of_superseded_generation_is_rejected() {
    for (wants, left_mib) in [(spec(100), 700), (in_zone("b"), 800)] {
        let mut cluster = cluster();
        cluster.deploy("late", "a", spec(600));
        cluster.ok(place("late", 1, 1));
        cluster.ok(deploy(vec![definition("late", "b", wants)]));
        cluster.deploy("other", "a", spec(left_mib));
        cluster.ok(place("other", 1, 1));
        for late in [VmReport::Fetching { generation: GenerationNumber(1) }, starting(1)] {
            let overtaken = Err(Rejection::Overtaken { vm: vm("late") });
            assert_eq!(cluster.apply(report(1, "late", 1, late)), overtaken);
        }
        assert_eq!(cluster.state.usage(NodeId(1)).memory_mib, 1000);
        cluster.ok(report(1, "late", 1, VmReport::Stopped));
    }
}
