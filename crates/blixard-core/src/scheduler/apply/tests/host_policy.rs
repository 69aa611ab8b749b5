//! `apply` checks the planner's host filters again, because a plan can be stale.

use std::assert_matches;

use blixard_model::definition::{ConstraintOperator, Hypervisor, KvmUse};
use blixard_model::{Definition, NodeId};

use crate::fixture::{Cluster, constraint, facts, place, session, spec, vm};
use crate::model::NodeFacts;
use crate::model::rejection::Rejection;
use crate::scheduler;

/// Plans `web` on a host, restarts the host's daemon with other facts, and returns why the placement is rejected.
fn stale_plan_rejection(change: impl FnOnce(&mut NodeFacts), wants: impl FnOnce(&mut Definition)) -> String {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    let mut before = facts(1000);
    before.policy.labels.insert("zone".to_owned(), "a".to_owned());
    cluster.ok(session(1, 2, before.clone()));
    let mut spec = spec(100);
    wants(&mut spec);
    cluster.deploy("web", "web", spec);
    let planned = scheduler::plan(&cluster.state, cluster.at).placements;
    assert_eq!(planned.len(), 1, "the VM must be placeable at first");
    change(&mut before);
    cluster.ok(session(1, 3, before));
    let command = place("web", planned[0].node.0, planned[0].epoch.0);
    let Err(Rejection::Unfit { vm: id, node, reason }) = cluster.apply(command) else {
        panic!("the stale placement was accepted");
    };
    assert_eq!((id, node.as_str()), (vm("web"), "n1"));
    assert!(cluster.vm("web").run.host().is_none());
    assert_eq!(
        scheduler::plan(&cluster.state, cluster.at).placements,
        [],
        "the planner disagrees with apply"
    );
    reason.to_string()
}

fn in_zone_a(spec: &mut Definition) {
    spec.placement.constraints = vec![constraint("zone", ConstraintOperator::In, &["a"])];
}

#[test]
fn stale_plan_cannot_violate_label_constraint() {
    let reason = stale_plan_rejection(|facts| facts.policy.labels.clear(), in_zone_a);
    assert_eq!(reason, "the host does not match the constraint: label zone in [a]");
}

#[test]
fn stale_plan_cannot_violate_tenant_policy() {
    let reason =
        stale_plan_rejection(|facts| facts.policy.tenants = ["other".parse().unwrap()].into(), |_| {});
    assert_eq!(reason, "the host does not accept VMs of tenant default");
}

#[test]
fn stale_plan_cannot_violate_hypervisor_policy() {
    let reason =
        stale_plan_rejection(|facts| facts.policy.hypervisors = [Hypervisor::Firecracker].into(), |_| {});
    assert_eq!(reason, "the host does not allow the hypervisor qemu");
}

#[test]
fn stale_plan_cannot_violate_platform_or_kvm() {
    let reason = stale_plan_rejection(|facts| facts.system = "aarch64-linux".to_owned(), |_| {});
    assert_eq!(reason, "the host is aarch64-linux, but the VM is built for x86_64-linux");
    let reason = stale_plan_rejection(|facts| facts.kvm = false, |spec| spec.kvm = KvmUse::Required);
    assert_eq!(reason, "the host has no usable KVM, which the VM requires");
}

#[test]
fn placement_checks_requirements_of_newest_generation() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.deploy("web", "web", spec(100));
    let mut choosy = spec(100);
    in_zone_a(&mut choosy);
    cluster.deploy("web", "web-2", choosy);
    let refused = cluster.apply(place("web", 1, 1)).unwrap_err();
    assert_matches!(refused, Rejection::Unfit { .. }, "{refused}");
    assert_eq!(
        refused.to_string(),
        "cannot place VM default/web on n1: the host does not match the constraint: label zone in [a]"
    );
    assert!(cluster.state.nodes.contains_key(&NodeId(1)));
}
