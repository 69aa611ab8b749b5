//! A restart ends the placement, and a new one follows.

use std::assert_matches;

use blixard_model::{Epoch, NodeId};

use crate::fencing::assignment::Intent;
use crate::fixture::{Cluster, delete, desired, facts, failed, place, report, restart, session, spec, vm};
use crate::model::command::{Command, FenceCommand, Outcome};
use crate::model::rejection::Rejection;
use crate::model::{Desired, Eligibility, InPartition, Restart, VmReport};
use crate::scheduler;
use crate::time::UnixMillis;

fn healthy_web() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.deploy_running("web", 1, spec(600));
    cluster
}

fn planned(cluster: &Cluster) -> Vec<Epoch> {
    let plan = scheduler::plan(&cluster.state, UnixMillis(0));
    plan.placements.iter().map(|placement| placement.epoch).collect()
}

#[test]
fn restart_stops_vm_and_places_it_again() {
    let mut cluster = healthy_web();
    assert_matches!(cluster.ok(restart("web")), Outcome::Changed { .. });
    assert_eq!(cluster.ok(restart("web")), Outcome::Unchanged);
    assert_eq!(cluster.intent_on(1, "web"), Intent::Stop);
    assert_eq!(planned(&cluster), []);
    cluster.ok(report(1, "web", 1, VmReport::Stopped));
    assert_eq!(planned(&cluster), [Epoch(2)]);
    cluster.ok(place("web", 1, 2));
    assert_matches!(cluster.intent_on(1, "web"), Intent::Run(_));
}

#[test]
fn failure_during_restart_has_no_backoff() {
    let mut cluster = healthy_web();
    cluster.ok(restart("web"));
    cluster.ok(report(1, "web", 1, failed(1, "boom")));
    assert_eq!(planned(&cluster), [Epoch(2)]);
}

#[test]
fn restart_of_failed_vm_retries_immediately() {
    let mut cluster = healthy_web();
    cluster.ok(report(1, "web", 1, failed(1, "boom")));
    assert_eq!(planned(&cluster), []);
    assert_matches!(cluster.ok(restart("web")), Outcome::Changed { .. });
    assert_eq!(planned(&cluster), [Epoch(2)]);
    assert_eq!(cluster.ok(restart("web")), Outcome::Unchanged, "it is about to be placed");
}

#[test]
fn stop_cancels_restart() {
    let mut cluster = healthy_web();
    cluster.ok(restart("web"));
    cluster.ok(desired("web", Desired::Stopped));
    assert_eq!(cluster.vm("web").restart, Restart::No);
    cluster.ok(report(1, "web", 1, VmReport::Stopped));
    assert_eq!(planned(&cluster), []);
}

#[test]
fn stopped_deleting_or_unknown_vm_cannot_restart() {
    let mut cluster = healthy_web();
    cluster.ok(desired("web", Desired::Stopped));
    assert_eq!(cluster.apply(restart("web")), Err(Rejection::IsStopped { vm: vm("web") }));
    cluster.ok(delete("web"));
    assert_eq!(cluster.apply(restart("web")), Err(Rejection::BeingDeleted { vm: vm("web") }));
    cluster.ok(report(1, "web", 1, VmReport::Stopped));
    assert_eq!(cluster.apply(restart("web")), Err(Rejection::UnknownVm { vm: vm("web") }));
}

#[test]
fn changed_partition_behaviour_needs_new_placement() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    let mut kept = spec(100);
    kept.placement.on_partition = blixard_model::definition::OnPartition::Keep;
    for (before, after, then) in
        [(spec(100), kept.clone(), InPartition::MayRun), (kept, spec(100), InPartition::Stops)]
    {
        cluster.deploy("web", "a", before);
        let epoch = cluster.vm("web").last_epoch.0 + 1;
        if cluster.vm("web").run.host().is_none() {
            cluster.ok(place("web", 1, epoch));
        }
        cluster.deploy("web", "b", after);
        let vm = cluster.vm("web");
        assert_eq!((vm.in_partition, vm.restart), (InPartition::Either, Restart::Requested));
        let epoch = vm.last_epoch.0;
        cluster.ok(report(1, "web", epoch, VmReport::Stopped));
        cluster.ok(place("web", 1, epoch + 1));
        assert_eq!(cluster.vm("web").in_partition, then);
    }
}

#[test]
fn cordoned_host_takes_own_vm_as_last_resort() {
    let eligibility =
        |eligibility| Command::Fence(FenceCommand::SetEligibility { node: NodeId(1), eligibility });
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 50)]);
    for name in ["web", "new"] {
        cluster.deploy(name, "a", spec(100));
    }
    cluster.ok(place("web", 1, 1));
    cluster.ok(eligibility(Eligibility::Cordoned));
    cluster.ok(restart("web"));
    cluster.ok(report(1, "web", 1, VmReport::Stopped));
    let planned = |cluster: &Cluster| {
        let placements = crate::scheduler::plan(&cluster.state, cluster.at).placements;
        placements
            .into_iter()
            .map(|placement| (placement.vm.to_string(), placement.node.0))
            .collect::<Vec<_>>()
    };
    assert_eq!(planned(&cluster), [("default/web".to_owned(), 1)]);
    assert_matches!(cluster.apply(place("new", 1, 1)), Err(Rejection::Cordoned { .. }));
    let explained = crate::scheduler::explain::explain(&cluster.state, &vm("web"), cluster.at).unwrap();
    assert_eq!(explained.best, Some(NodeId(1)));
    let mut roomy = cluster.clone();
    roomy.ok(session(2, 1, facts(2000)));
    assert_eq!(planned(&roomy), [("default/new".to_owned(), 2), ("default/web".to_owned(), 2)]);
    cluster.ok(eligibility(Eligibility::Draining { max_parallel: 1, deadline: None }));
    assert_eq!(planned(&cluster), [], "a draining host takes no VM back");
    cluster.ok(eligibility(Eligibility::Cordoned));
    cluster.ok(place("web", 1, 2));
}
