use std::collections::BTreeSet;

use blixard_model::HostSettings;
use blixard_model::definition::{ConstraintOperator, InterfaceKind, RunnerFacts};

use super::*;
use crate::apply::tests::tap_interface;
use crate::cluster::state::version::StateMachineVersion;
use crate::fixture::{
    Cluster, definition, delete, deploy, desired, facts, place, report, running, session, spec, starting, vm,
};
use crate::model::rejection::Rejection;
use crate::model::{Desired, GENERATIONS_KEPT, HealthStatus, VmReport};
use crate::time::UnixMillis;

/// A spec with a tap of this name and MAC address.
fn with_tap(id: &str, mac: &str) -> Definition {
    Definition { interfaces: vec![tap_interface(id, mac)], ..spec(10) }
}

fn mac(last: u8) -> String {
    format!("02:00:00:00:00:{last:02x}")
}

fn claimed(vm_name: &str, claim: &str, owner: &str) -> Rejection {
    Rejection::Claimed { vm: vm(vm_name), claim: claim.to_owned(), owner: vm(owner) }
}

/// Two hosts; `web` is placed on the first and has the tap `vm-a`.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy("web", "r1", with_tap("vm-a", &mac(1)));
    cluster.ok(place("web", 1, 1));
    cluster
}

#[track_caller]
fn refused(cluster: &mut Cluster, name: &str, spec: Definition, why: &Rejection) {
    let before = cluster.state.vms.clone();
    assert_eq!(cluster.apply(deploy(vec![definition(name, "r2", spec)])), Err(why.clone()));
    assert_eq!(cluster.state.vms, before);
}

#[test]
fn claims_are_exclusive_across_hosts() {
    let mut cluster = cluster();
    refused(&mut cluster, "db", with_tap("vm-a", &mac(2)), &claimed("db", "the interface vm-a", "web"));
    let shouted = mac(1).to_uppercase();
    let why = claimed("db", "the hardware address 02:00:00:00:00:01", "web");
    refused(&mut cluster, "db", with_tap("vm-b", &shouted), &why);
    cluster.deploy("db", "r2", with_tap("vm-b", &mac(2)));
}

#[test]
fn claims_are_exclusive_within_deployment() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    let with_cid = || Definition { vsock_cid: Some(7), ..spec(10) };
    let both = deploy(vec![definition("db", "r1", with_cid()), definition("web", "r2", with_cid())]);
    assert_eq!(cluster.apply(both), Err(claimed("web", "the vsock context id 7", "db")));
    assert!(cluster.state.vms.is_empty());
}

#[test]
fn user_mode_interface_claims_nothing() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    let user = || {
        let mut spec = with_tap("qemu", &mac(1));
        spec.interfaces[0].kind = InterfaceKind::User;
        spec
    };
    cluster.deploy("web", "r1", user());
    cluster.deploy("db", "r1", user());
}

#[test]
fn running_generation_keeps_its_claims() {
    let mut cluster = cluster();
    cluster.ok(report(1, "web", 1, starting(1)));
    cluster.ok(report(1, "web", 1, running(1, HealthStatus::Healthy)));
    cluster.deploy("web", "r2", with_tap("vm-b", &mac(2)));
    let taken = claimed("db", "the interface vm-a", "web");
    refused(&mut cluster, "db", with_tap("vm-a", &mac(3)), &taken);
    // It may take its own claims back.
    cluster.deploy("web", "r3", with_tap("vm-a", &mac(1)));
    cluster.deploy("web", "r4", with_tap("vm-b", &mac(2)));
    // Its host has replaced the run.
    cluster.ok(report(1, "web", 1, starting(4)));
    cluster.deploy("db", "r2", with_tap("vm-a", &mac(3)));
}

#[test]
fn stopped_and_deleting_vms_keep_their_claims() {
    let mut cluster = cluster();
    cluster.ok(report(1, "web", 1, starting(1)));
    cluster.ok(desired("web", Desired::Stopped));
    let taken = claimed("db", "the interface vm-a", "web");
    refused(&mut cluster, "db", with_tap("vm-a", &mac(3)), &taken);
    cluster.ok(delete("web"));
    refused(&mut cluster, "db", with_tap("vm-a", &mac(3)), &taken);
    cluster.ok(report(1, "web", 1, VmReport::Stopped));
    cluster.deploy("db", "r2", with_tap("vm-a", &mac(3)));
}

#[test]
fn running_generation_is_never_pruned() {
    let mut cluster = cluster();
    cluster.ok(report(1, "web", 1, starting(1)));
    for number in 0..2 * GENERATIONS_KEPT {
        cluster.deploy("web", &format!("next-{number}"), with_tap("vm-b", &mac(2)));
    }
    assert_eq!(cluster.vm("web").generations.len(), GENERATIONS_KEPT);
    let taken = claimed("db", "the interface vm-a", "web");
    refused(&mut cluster, "db", with_tap("vm-a", &mac(3)), &taken);
}

/// A guest of this host's `microvm.vms`, with the same tap, MAC address and CID as every other.
fn declared_in(host: &str) -> Definition {
    let runner = RunnerFacts { declared_in: Some(host.to_owned()), ..RunnerFacts::default() };
    Definition { runner, vsock_cid: Some(3), ..with_tap("vm-a", &mac(1)) }
}

#[test]
fn guests_of_different_hosts_share_claims_but_no_host() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    for name in ["a", "b", "c"] {
        cluster.deploy(name, "r1", declared_in(name));
    }
    let plan = crate::scheduler::plan(&cluster.state, UnixMillis(0));
    let hosts: BTreeSet<_> = plan.placements.iter().map(|placement| placement.node).collect();
    assert_eq!((plan.placements.len(), hosts.len(), plan.waiting.len()), (2, 2, 1));

    cluster.ok(place("a", 1, 1));
    let refusal = cluster.apply(place("b", 1, 1)).unwrap_err().to_string();
    assert!(refusal.ends_with("VM default/a has the interface vm-a on this host"), "{refusal}");
    cluster.ok(place("b", 2, 1));
}

#[test]
fn shared_claim_is_compared_with_every_owner() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.deploy("a", "r1", declared_in("alpha"));
    cluster.deploy("b", "r1", declared_in("beta"));
    refused(&mut cluster, "c", declared_in("alpha"), &claimed("c", "the interface vm-a", "a"));
}

#[test]
fn mac_address_on_a_bridge_is_never_shared() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.deploy("a", "r1", declared_in("alpha"));
    let taken = claimed("b", "the hardware address 02:00:00:00:00:01", "a");
    let mut bridged = declared_in("beta");
    bridged.interfaces[0].bridge = Some("br0".to_owned());
    refused(&mut cluster, "b", bridged, &taken);

    let mut facts = facts(1000);
    facts.policy.labels = HostSettings { bridge: Some("br0".to_owned()), ..facts.settings() }.encode();
    cluster.ok(session(1, 2, facts));
    refused(&mut cluster, "b", declared_in("beta"), &taken);
}

#[test]
fn later_bridge_does_not_block_the_change_of_an_equal_mac_address() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    let mut facts = facts(1000);
    facts.policy.labels = HostSettings { bridge: Some("br0".to_owned()), ..facts.settings() }.encode();
    cluster.deploy("a", "r1", declared_in("alpha"));
    cluster.deploy("b", "r1", declared_in("beta"));
    cluster.ok(session(1, 2, facts));
    cluster.ok(place("b", 2, 1));
    cluster.ok(report(2, "b", 1, starting(1)));
    let mut changed = declared_in("beta");
    changed.interfaces[0].mac = mac(2);
    cluster.ok(deploy(vec![definition("a", "r1", declared_in("alpha")), definition("b", "r2", changed)]));
}

#[test]
fn version_11_shares_no_claim() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.state.machine_version = StateMachineVersion(11);
    cluster.deploy("a", "r1", declared_in("alpha"));
    refused(&mut cluster, "b", declared_in("beta"), &claimed("b", "the interface vm-a", "a"));
}

#[test]
fn constraints_contradict_if_no_value_meets_both() {
    use ConstraintOperator::{Absent, Exists, In, NotIn};
    let zone = |operator, values: &str| Constraint {
        label: "zone".to_owned(),
        operator,
        values: values.split_whitespace().map(str::to_owned).collect(),
    };
    for (first, second, expected) in [
        (zone(In, "a b"), zone(In, "c"), true),
        (zone(In, "a b"), zone(In, "b c"), false),
        (zone(In, "a"), zone(NotIn, "a b"), true),
        (zone(In, "a c"), zone(NotIn, "a b"), false),
        (zone(Exists, ""), zone(NotIn, "a"), false),
        (zone(Exists, ""), zone(Absent, ""), true),
        (zone(In, "a"), Constraint { label: "rack".to_owned(), ..zone(In, "b") }, false),
    ] {
        assert_eq!(contradict(&first, &second), expected, "{first} and {second}");
    }
}

#[test]
fn vm_cannot_take_a_claim_of_its_neighbour() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy("a", "r1", declared_in("alpha"));
    cluster.deploy("b", "r1", Definition { labels: declared_in("beta").labels, ..spec(10) });
    cluster.ok(place("a", 1, 1));
    cluster.ok(place("b", 1, 1));
    refused(&mut cluster, "b", declared_in("beta"), &claimed("b", "the interface vm-a", "a"));
}

#[test]
fn vm_keeps_its_claims_between_two_attempts() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    for name in ["a", "b"] {
        cluster.deploy(name, "r1", declared_in(name));
    }
    cluster.state.vms.get_mut(&vm("b")).unwrap().last_host = Some(blixard_model::NodeId(1));
    let plan = crate::scheduler::plan(&cluster.state, UnixMillis(0));
    let placed: Vec<_> = plan.placements.into_iter().map(|placement| placement.vm).collect();
    assert_eq!(placed, [vm("b")]);
}

/// Otherwise two VMs whose constraints were swapped would each keep the other out.
#[test]
fn vm_keeps_no_claims_on_a_host_that_it_may_no_longer_use() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    let mut elsewhere = declared_in("b");
    let zone =
        Constraint { label: "zone".to_owned(), operator: ConstraintOperator::Exists, values: [].into() };
    elsewhere.placement.constraints.push(zone);
    cluster.deploy("a", "r1", declared_in("a"));
    cluster.deploy("b", "r1", elsewhere);
    cluster.state.vms.get_mut(&vm("b")).unwrap().last_host = Some(blixard_model::NodeId(1));
    let plan = crate::scheduler::plan(&cluster.state, UnixMillis(0));
    let placed: Vec<_> = plan.placements.into_iter().map(|placement| placement.vm).collect();
    assert_eq!(placed, [vm("a")]);
}

#[test]
fn vms_that_share_claims_can_swap_their_hosts() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    let both = |hosts: [&str; 2]| {
        deploy(vec![
            definition("a", hosts[0], declared_in(hosts[0])),
            definition("b", hosts[1], declared_in(hosts[1])),
        ])
    };
    cluster.ok(both(["alpha", "beta"]));
    for (name, node) in [("a", 1), ("b", 2)] {
        cluster.ok(place(name, node, 1));
        cluster.ok(report(node, name, 1, starting(1)));
    }
    cluster.ok(both(["beta", "alpha"]));
}
