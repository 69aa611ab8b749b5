//! Which moves a rebalance plans.

use std::fmt::Write as _;

use blixard_model::Definition;
use blixard_model::definition::{ConstraintOperator, LABEL_NODE, VolumeKind};
use proptest::prelude::*;

use super::*;
use crate::fixture::{
    Cluster, constraint, daemon, deploy_replicas, facts, place, report, report_of, running, session,
    set_eligibility, spec, volume,
};
use crate::model::VmReport;
use crate::model::command::{Command, PlacementCommand};
use crate::scheduler;
use crate::scheduler::rebalance::execute::{RebalanceStep, next};
use crate::time::UnixMillis;

/// Deploys and places a healthy VM.
fn runs(cluster: &mut Cluster, name: &str, node: u64, spec: Definition) {
    cluster.deploy(name, name, spec);
    cluster.start_on(name, node, 1);
}

fn shown(cluster: &Cluster) -> String {
    let plan = plan(&cluster.state);
    let mut out = String::new();
    for step in &plan.moves {
        let _ = writeln!(out, "{} n{} -> n{}: {}", step.vm, step.from.0, step.to.0, step.reason);
    }
    for (node, (now, then)) in &plan.hosts {
        let _ = write!(out, "n{} {now} -> {then}; ", node.0);
    }
    out
}

fn labelled(cluster: &mut Cluster, node: u64, start: u64, zone: &str) {
    let mut facts = facts(1000);
    facts.policy.labels.insert("zone".to_owned(), zone.to_owned());
    cluster.ok(session(node, start, facts));
}

#[test]
fn fuller_host_sheds_as_few_vms_as_possible() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    for (name, memory) in [("a", 100), ("b", 400), ("c", 100), ("d", 200)] {
        runs(&mut cluster, name, 1, spec(memory));
    }
    insta::assert_snapshot!(shown(&cluster), @"
    default/b n1 -> n2: memory use goes from 80 % to 40 % on the VM's current host, and from 0 % to 40 % on the destination
    n1 80 % -> 40 %; n2 0 % -> 40 %;
    ");
}

#[test]
fn small_gain_causes_no_move() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    runs(&mut cluster, "a", 1, spec(40));
    runs(&mut cluster, "b", 1, spec(500));
    runs(&mut cluster, "c", 2, spec(480));
    insta::assert_snapshot!(shown(&cluster), @"n1 54 % -> 54 %; n2 48 % -> 48 %;");
}

#[test]
fn vm_leaves_host_that_no_longer_matches() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    labelled(&mut cluster, 1, 2, "a");
    labelled(&mut cluster, 2, 2, "a");
    let mut choosy = spec(10);
    choosy.placement.constraints = vec![constraint("zone", ConstraintOperator::In, &["a"])];
    cluster.deploy("web", "web", choosy);
    cluster.ok(place("web", 1, 1));
    cluster.ok(report_of(1, daemon(1, 2), "web", 1, running(1, HealthStatus::Healthy)));
    assert_eq!(plan(&cluster.state).moves, []);
    labelled(&mut cluster, 1, 3, "b");
    insta::assert_snapshot!(shown(&cluster), @"
    default/web n1 -> n2: the VM's current host is no longer eligible: the host does not match the constraint: label zone in [a]
    n1 1 % -> 0 %; n2 0 % -> 1 %;
    ");
}

#[test]
fn moves_follow_affinity_and_anti_affinity() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    let replica = || {
        let mut spec = spec(10);
        spec.labels.insert("app".to_owned(), "web".to_owned());
        spec.placement.anti_affinity.insert("app".to_owned(), "web".to_owned());
        spec
    };
    runs(&mut cluster, "web-1", 1, replica());
    runs(&mut cluster, "web-2", 1, replica());
    let mut near = spec(10);
    near.placement.affinity.insert("blixard/vm".to_owned(), "default/db".to_owned());
    runs(&mut cluster, "cache", 1, near);
    runs(&mut cluster, "db", 2, spec(10));
    insta::assert_snapshot!(shown(&cluster), @"
    default/cache n1 -> n2: the VM's affinity score improves from +0 to +10
    default/web-1 n1 -> n2: the VM's affinity score improves from -10 to +0
    n1 3 % -> 1 %; n2 1 % -> 3 %;
    ");
}

#[test]
fn replicas_on_one_host_are_spread() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000), (3, 1000)]);
    cluster.ok(deploy_replicas("web", 3, "web", &spec(10)));
    for name in ["web-0", "web-1", "web-2"] {
        cluster.start_on(name, 1, 1);
    }
    let destinations: Vec<_> = plan(&cluster.state).moves.iter().map(|planned| planned.to).collect();
    assert_eq!(destinations, [NodeId(2), NodeId(3)]);
}

#[test]
fn preference_outranks_memory_balance() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    let prefers = |memory_mib| {
        let mut spec = spec(memory_mib);
        spec.placement.preferences = vec![constraint(LABEL_NODE, ConstraintOperator::In, &["n2"])];
        spec
    };
    runs(&mut cluster, "a", 1, prefers(100));
    runs(&mut cluster, "b", 2, prefers(400));
    runs(&mut cluster, "c", 2, prefers(400));
    insta::assert_snapshot!(shown(&cluster), @"
    default/a n1 -> n2: the VM's affinity score improves from +0 to +10
    n1 10 % -> 0 %; n2 80 % -> 90 %;
    ");
}

#[test]
fn packed_pinned_and_unhealthy_vms_stay() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    let mut packed = spec(200);
    packed.placement.strategy = blixard_model::definition::Strategy::Binpack;
    runs(&mut cluster, "packed", 1, packed);
    let mut pinned = spec(200);
    pinned.disks = vec![volume("data", 1, VolumeKind::Local)];
    runs(&mut cluster, "pinned", 1, pinned);
    runs(&mut cluster, "sick", 1, spec(200));
    cluster.ok(report(1, "sick", 1, running(1, HealthStatus::Pending)));
    insta::assert_snapshot!(shown(&cluster), @"n1 60 % -> 60 %; n2 0 % -> 0 %;");
}

#[test]
fn cordoned_host_neither_loses_nor_gains_vms() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000), (3, 1000)]);
    runs(&mut cluster, "a", 1, spec(400));
    runs(&mut cluster, "b", 1, spec(400));
    for node in [1, 2] {
        cluster.ok(set_eligibility(node, Eligibility::Cordoned));
    }
    insta::assert_snapshot!(shown(&cluster), @"n3 0 % -> 0 %;");
}

/// Executes a rebalance as the leader and the hosts would. Returns where each VM went.
fn carry_out(cluster: &mut Cluster, moves: &[Move]) -> Vec<(VmId, NodeId)> {
    let named = moves.iter().map(|step| (step.vm.clone(), step.epoch)).collect();
    cluster.ok(Command::Placement(PlacementCommand::Rebalance { moves: named, max_parallel: 1 }));
    let mut went = Vec::new();
    loop {
        let due = match next(&cluster.state) {
            RebalanceStep::Wait => return went,
            RebalanceStep::End => {
                cluster.ok(Command::Placement(PlacementCommand::EndRebalance));
                return went;
            }
            RebalanceStep::Moves(due) => due,
            RebalanceStep::Copies(copies) => {
                for copy in &copies {
                    cluster.copy(copy, None);
                }
                continue;
            }
        };
        for (id, epoch) in due {
            let from = cluster.state.vms[&id].run.host().unwrap().0;
            let name = id.to_string();
            cluster.ok(Command::MoveVm { vm: id.clone(), epoch });
            cluster.ok(report(from, &name, epoch.0, VmReport::Stopped));
            for scheduler::PlacementDecision { vm, node, epoch } in
                scheduler::plan(&cluster.state, UnixMillis(0)).placements
            {
                assert_eq!(vm, id);
                cluster.start_on(&name, node.0, epoch.0);
                went.push((vm, node));
            }
        }
    }
}

proptest! {
    #[test]
    fn execution_matches_plan(
        vms in prop::collection::vec((1..4_u64, 1..30_u64, 0..3_u8), 1..14),
        memories in prop::collection::vec(300..1200_u64, 3),
    ) {
        let hosts: Vec<_> = memories.iter().zip(1..).map(|(&memory, node)| (node, memory)).collect();
        let mut cluster = Cluster::with_hosts(&hosts);
        for (at, (node, memory, role)) in vms.into_iter().enumerate() {
            let mut spec = spec(memory * 10);
            match role {
                1 => drop(spec.placement.anti_affinity.insert("app".to_owned(), "x".to_owned())),
                2 => drop(spec.labels.insert("app".to_owned(), "x".to_owned())),
                _ => {}
            }
            let name = format!("vm-{at}");
            cluster.deploy(&name, &name, spec);
            if cluster.apply(place(&name, node, 1)).is_ok() {
                cluster.ok(report(node, &name, 1, running(1, HealthStatus::Healthy)));
            } else {
                cluster.ok(crate::fixture::delete(&name));
            }
        }
        let planned = plan(&cluster.state);
        let mut names: Vec<_> = planned.moves.iter().map(|step| step.vm.clone()).collect();
        let predicted: Vec<_> = planned.moves.iter().map(|step| (step.vm.clone(), step.to)).collect();
        names.sort();
        names.dedup();
        prop_assert_eq!(names.len(), planned.moves.len(), "a VM moves twice");
        prop_assert!(planned.moves.iter().all(|step| step.from != step.to));
        if planned.moves.is_empty() {
            return Ok(());
        }
        let worst = |pick: fn(&(Share, Share)) -> Share| planned.hosts.values().map(pick).max();
        let for_room = planned.moves.iter().all(|step| matches!(step.reason, MoveReason::FreeCapacity { .. }));
        prop_assert!(!for_room || worst(|share| share.1) <= worst(|share| share.0), "it is no better");
        prop_assert_eq!(carry_out(&mut cluster, &planned.moves), predicted);
        prop_assert!(cluster.state.rebalancing.is_none());
        let then: BTreeMap<_, _> = plan(&cluster.state).hosts.iter().map(|(&node, share)| (node, share.0)).collect();
        let promised: BTreeMap<_, _> = planned.hosts.iter().map(|(&node, share)| (node, share.1)).collect();
        prop_assert_eq!(then, promised, "the hosts' utilisation differs from the plan");
    }
}
