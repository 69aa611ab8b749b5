//! What runs is not stopped for what could run nowhere, and goes to where it can.

use blixard_types::spec::{Constraint, ConstraintOperator, VolumeKind};
use blixard_types::{GenerationNumber, NodeId, Spec};

use crate::fencing::assignment::{Intent, assignments_of};
use crate::fixture::{
    Cluster, definition, deploy, desired, facts, place, report, running, session, spec, starting, vm, volume,
};
use crate::scheduler::plan;
use crate::state_machine::apply::Rejection;
use crate::state_machine::command::Command;
use crate::state_machine::state::{Desired, HealthStatus, NodeFacts, Resource, Restart, VmReport};

/// `web` and `db` run on host 1, of 1000 MiB of memory and disk like host 2, which alone is in zone b.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    for (node, zone) in [(1, "a"), (2, "b")] {
        let mut facts = NodeFacts { disk_mib: Some(1000), ..facts(1000) };
        facts.policy.labels.insert("zone".to_owned(), zone.to_owned());
        cluster.ok(session(node, 1, facts));
    }
    for name in ["web", "db"] {
        cluster.deploy(name, "a", spec(100));
        cluster.ok(place(name, 1, 1));
        cluster.ok(report(1, name, 1, running(1, HealthStatus::Healthy)));
    }
    cluster
}

fn in_zone(zone: &str) -> Spec {
    let mut spec = spec(100);
    let (label, values) = ("zone".to_owned(), vec![zone.to_owned()]);
    spec.placement.constraints = vec![Constraint { label, operator: ConstraintOperator::In, values }];
    spec
}

fn with_volume(size_mib: u64, kind: VolumeKind) -> Spec {
    Spec { volumes: vec![volume("data", size_mib, kind)], ..spec(100) }
}

fn next(spec: Spec) -> Command {
    deploy(vec![definition("web", "b", spec)])
}

/// The generation that host 1 is told to run, if it is not told to stop the vm.
fn told(cluster: &Cluster) -> Option<u64> {
    match &assignments_of(&cluster.state, NodeId(1)).assignments[&vm("web")].intent {
        Intent::Run(run) => Some(run.generation.0),
        Intent::Stop | Intent::Unreadable(_) => None,
    }
}

fn placed(cluster: &Cluster) -> Vec<NodeId> {
    plan(&cluster.state, cluster.at).placements.iter().map(|one| one.node).collect()
}

#[test]
fn what_runs_runs_on_when_its_next_generation_could_run_nowhere() {
    let shared = with_volume(1, VolumeKind::Shared);
    let too_large = with_volume(1001, VolumeKind::Local);
    for (wants, lacks) in [
        (in_zone("c"), "n1: does not match the constraint: label zone in [c]; n2: does not match the constraint: label zone in [c]"),
        (shared, "n1: does not have the shared volume data; n2: does not have the shared volume data"),
        (too_large, "n1: needs 1001 MiB of disk, 1000 free; n2: needs 1001 MiB of disk, 1000 free"),
        (spec(1001), "n1: needs 1001 MiB of memory, 900 free; n2: needs 1001 MiB of memory, 1000 free"),
    ] {
        let mut cluster = cluster();
        let refused = cluster.apply(next(wants.clone())).unwrap_err();
        assert!(matches!(refused, Rejection::NoPlace { .. }), "{refused}");
        let told_why = format!(
            "vm default/web stays as it is, because its new generation has no place: no eligible node: {lacks}"
        );
        assert_eq!(refused.to_string(), told_why);
        assert_eq!(told(&cluster), Some(1));
        // One that runs nowhere loses nothing by waiting.
        cluster.ok(desired("web", Desired::Stopped));
        cluster.ok(report(1, "web", 1, VmReport::Stopped));
        cluster.ok(next(wants));
        cluster.ok(desired("web", Desired::Running));
        assert!(plan(&cluster.state, cluster.at).waiting.contains_key(&vm("web")));
    }
}

#[test]
fn a_vm_goes_to_another_host_when_only_its_own_cannot_run_its_next_generation() {
    for wants in [in_zone("b"), spec(950)] {
        let mut cluster = cluster();
        cluster.ok(next(wants));
        assert_eq!(told(&cluster), None);
        // Who has it stopped and started before it has left does not keep it there either.
        cluster.ok(desired("web", Desired::Stopped));
        cluster.ok(desired("web", Desired::Running));
        assert_eq!(told(&cluster), None);
        cluster.ok(report(1, "web", 1, VmReport::Stopped));
        assert_eq!(placed(&cluster), [NodeId(2)]);
    }
}

#[test]
fn two_vms_of_one_deployment_do_not_leave_for_the_same_room() {
    let mut cluster = cluster();
    let both = |memory_mib| {
        let mut spec = in_zone("b");
        spec.resources.memory_mib = memory_mib;
        deploy(vec![definition("web", "b", spec.clone()), definition("db", "b", spec)])
    };
    let refused = cluster.apply(both(600)).unwrap_err();
    assert!(matches!(&refused, Rejection::NoPlace { vm: of, .. } if *of == vm("db")), "{refused}");
    cluster.ok(both(500));
}

#[test]
fn what_its_host_lacks_for_the_generation_before_as_well_moves_nothing() {
    let mut cluster = cluster();
    cluster.ok(next(in_zone("a")));
    cluster.ok(session(1, 2, facts(1000)));
    cluster.ok(deploy(vec![definition("web", "c", in_zone("a"))]));
    assert_eq!(told(&cluster), Some(3));
}

#[test]
fn a_generation_that_its_host_cannot_run_is_not_returned_to() {
    let mut cluster = cluster();
    cluster.ok(next(in_zone("a")));
    cluster.ok(report(1, "web", 1, running(2, HealthStatus::Healthy)));
    cluster.ok(next(in_zone("b")));
    cluster.ok(report(1, "web", 1, VmReport::Stopped));
    cluster.ok(place("web", 2, 2));
    let reason = "no answer".to_owned();
    cluster.ok(report(2, "web", 2, running(3, HealthStatus::Unhealthy { reason })));
    assert_eq!(cluster.vm("web").target.0, 3);
}

#[test]
fn others_get_the_room_of_what_runs_once_something_smaller_has_taken_its_place() {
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
        assert!(matches!(refused, Err(Rejection::InsufficientCapacity { .. })), "{refused:?}");
        // Its host says so when nothing is left of the larger one.
        cluster.ok(report(1, "web", 1, starting(3)));
        cluster.ok(place("other", 1, 1));
    }
}

#[test]
fn a_vm_that_stops_only_to_get_another_volume_finds_its_room_again() {
    for other in [spec(400), with_volume(500, VolumeKind::Local)] {
        let mut cluster = cluster();
        cluster.deploy("files", "a", with_volume(100, VolumeKind::Local));
        cluster.ok(place("files", 1, 1));
        cluster.ok(report(1, "files", 1, running(1, HealthStatus::Healthy)));
        let mut wants = with_volume(100, VolumeKind::Local);
        wants.volumes.push(volume("more", 500, VolumeKind::Local));
        wants.resources.memory_mib = 500;
        cluster.deploy("files", "b", wants);
        // While its guest shuts down, and also if somebody stops and starts it meanwhile.
        cluster.ok(desired("files", Desired::Stopped));
        cluster.ok(desired("files", Desired::Running));
        cluster.deploy("other", "a", other);
        let refused = cluster.apply(place("other", 1, 1));
        assert!(matches!(refused, Err(Rejection::InsufficientCapacity { .. })), "{refused:?}");
        let intent = &assignments_of(&cluster.state, NodeId(1)).assignments[&vm("files")].intent;
        assert_eq!(*intent, Intent::Stop);
        cluster.ok(report(1, "files", 1, VmReport::Stopped));
        cluster.ok(place("files", 1, 2));
    }
}

#[test]
fn a_vm_whose_volume_is_on_a_host_gets_room_there_before_those_that_could_be_elsewhere() {
    let mut cluster = cluster();
    let (mut tied, mut free) = (with_volume(100, VolumeKind::Local), in_zone("a"));
    for wants in [&mut tied, &mut free] {
        wants.resources = spec(600).resources;
    }
    cluster.deploy("files", "a", tied);
    cluster.ok(place("files", 1, 1));
    cluster.ok(report(1, "files", 1, running(1, HealthStatus::Healthy)));
    // It has waited longer, and its name is the first.
    cluster.deploy("earlier", "a", free);
    assert_eq!(placed(&cluster), []);
    cluster.ok(desired("files", Desired::Stopped));
    cluster.ok(report(1, "files", 1, VmReport::Stopped));
    cluster.ok(desired("files", Desired::Running));
    let placements = plan(&cluster.state, cluster.at).placements;
    assert_eq!(placements.iter().map(|one| one.vm.clone()).collect::<Vec<_>>(), [vm("files")]);
}

#[test]
fn more_memory_is_not_refused_for_a_disk_that_others_have_filled() {
    let mut cluster = cluster();
    let wants = |memory_mib, size_mib| {
        let resources = spec(memory_mib).resources;
        Spec { resources, ..with_volume(size_mib, VolumeKind::Local) }
    };
    let next = |runner, spec| deploy(vec![definition("files", runner, spec)]);
    cluster.ok(next("a", wants(100, 600)));
    cluster.ok(place("files", 1, 1));
    cluster.ok(report(1, "files", 1, running(1, HealthStatus::Healthy)));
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
fn new_volumes_of_two_vms_are_not_promised_the_same_disk() {
    let mut cluster = cluster();
    let with_more = |size_mib| {
        let mut spec = with_volume(100, VolumeKind::Local);
        spec.volumes.push(volume("more", size_mib, VolumeKind::Local));
        spec
    };
    for name in ["files", "mail"] {
        cluster.deploy(name, "a", with_volume(100, VolumeKind::Local));
        cluster.ok(place(name, 1, 1));
        cluster.ok(report(1, name, 1, running(1, HealthStatus::Healthy)));
    }
    let both =
        |size_mib| deploy(["files", "mail"].map(|name| definition(name, "b", with_more(size_mib))).into());
    cluster.ok(both(300));
    // Both are told to stop, and have not yet.
    let refused = cluster.apply(both(401));
    assert!(matches!(refused, Err(Rejection::InsufficientCapacity { .. })), "{refused:?}");
    cluster.ok(both(400));
}

#[test]
fn a_host_starts_nothing_whose_room_others_may_have_got_since_it_was_told_to() {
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
