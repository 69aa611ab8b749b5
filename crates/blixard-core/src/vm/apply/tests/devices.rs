//! A host device belongs to one VM, and each host has its own devices.

use std::assert_matches;

use blixard_model::Definition;

use crate::fixture::{Cluster, definition, deploy, facts, place, report, session, spec, starting, vm};
use crate::model::VmReport;
use crate::model::rejection::Rejection;
use crate::scheduler::plan;

const DEVICE: &str = "0000:01:00.0";

/// Hosts 1 and 2 offer a device at this address. Host 3 does not.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000), (3, 1000)]);
    for node in [1, 2] {
        let mut facts = facts(1000);
        facts.policy.devices = [DEVICE.to_owned()].into();
        cluster.ok(session(node, 1, facts));
    }
    cluster
}

fn with_device() -> Definition {
    Definition { devices: vec![DEVICE.to_owned()], ..spec(100) }
}

fn planned(cluster: &Cluster) -> Vec<u64> {
    plan(&cluster.state, cluster.at).placements.iter().map(|placement| placement.node.0).collect()
}

#[test]
fn each_device_serves_one_vm() {
    let mut cluster = cluster();
    for name in ["a", "b", "c"] {
        cluster.deploy(name, "r1", with_device());
    }
    assert_eq!(planned(&cluster), [1, 2]);
    insta::assert_snapshot!(plan(&cluster.state, cluster.at).waiting[&vm("c")], @"no eligible node: n1: the host has assigned device 0000:01:00.0 to VM default/a; n2: the host has assigned device 0000:01:00.0 to VM \
         default/b; n3: the host does not offer device 0000:01:00.0 to VMs: add it to the host's `devices`");
    cluster.ok(place("a", 1, 1));
    // A placement from a stale plan.
    let refused = cluster.apply(place("b", 1, 1)).unwrap_err();
    insta::assert_snapshot!(refused, @"cannot place VM default/b on n1: the host has assigned device 0000:01:00.0 to VM default/a");
    cluster.ok(place("b", 2, 1));
    cluster.ok(report(1, "a", 1, VmReport::Stopped));
    cluster.ok(place("c", 1, 1));
}

#[test]
fn device_is_held_until_its_generation_stops() {
    let mut cluster = cluster();
    cluster.deploy_running("a", 1, with_device());
    cluster.deploy("a", "r2", spec(100));
    cluster.deploy("b", "r1", with_device());
    let refused = cluster.apply(place("b", 1, 1));
    assert_matches!(refused, Err(Rejection::Unfit { .. }));
    cluster.ok(report(1, "a", 1, starting(2)));
    cluster.ok(place("b", 1, 1));
}

#[test]
fn generation_needing_used_device_moves_or_is_rejected() {
    let mut cluster = cluster();
    cluster.deploy_running("a", 1, with_device());
    cluster.deploy_running("b", 1, spec(100));
    cluster.deploy_running("c", 1, spec(100));
    let next = |name| definition(name, "r2", with_device());
    let refused = cluster.apply(deploy(vec![next("b"), next("c")])).unwrap_err();
    assert_matches!(&refused, Rejection::NoPlace { vm: id, .. } if *id == vm("c"), "{refused}");
    cluster.ok(deploy(vec![next("b")]));
    cluster.ok(report(1, "b", 1, VmReport::Stopped));
    assert_eq!(planned(&cluster), [2]);
}
