//! Placement of VMs that need a host's LAN interface, or an address from a full range.

use blixard_model::definition::{Identity, LABEL_LAN, Network, NetworkMode};
use blixard_model::{Definition, NodeId};

use super::shown;
use crate::cluster::state::version::StateMachineVersion;
use crate::fixture::{
    Cluster, definition, deploy, discard, facts, failed, place, register, report, running, session, spec, vm,
};
use crate::model::command::{Command, NetworkCommand};
use crate::model::{HealthStatus, Role};

/// A cluster that was upgraded from version 1, so its network is disabled. The hosts have this much memory.
fn upgraded(memory_mib: &[u64]) -> Cluster {
    let mut cluster = Cluster::at_version(StateMachineVersion::V1);
    for (node, &memory_mib) in (1..).zip(memory_mib) {
        cluster.ok(register(node, if node == 1 { &[Role::Server, Role::Host] } else { &[Role::Host] }));
        cluster.ok(session(node, 1, facts(memory_mib)));
    }
    cluster.ok(Command::AnnounceVersion { node: NodeId(1), newest: StateMachineVersion::V13 });
    // The hosts can now announce their versions.
    for (node, &memory_mib) in (1..).zip(memory_mib) {
        cluster.ok(session(node, 1, facts(memory_mib)));
    }
    cluster.arm();
    cluster
}

fn in_mode(mode: NetworkMode, memory_mib: u64) -> Definition {
    let network = Some(Network { mode, ..Network::default() });
    Definition { identity: Some(Identity::default()), network, ..spec(memory_mib) }
}

#[test]
fn lan_vm_waits_for_host_with_lan_interface() {
    let mut cluster = upgraded(&[1000]);
    cluster.deploy("web", "a", in_mode(NetworkMode::Lan, 100));
    assert_eq!(
        shown(&cluster.state, 0),
        "default/web: no eligible node: n1: the host has no interface for `network.mode = \"lan\"`: set \
         `network.lan` in its blixardd.toml\n"
    );
    let mut with_lan = facts(200);
    with_lan.policy.labels.insert(LABEL_LAN.to_owned(), "eno1".to_owned());
    cluster.add_host(2, with_lan);
    cluster.arm();
    assert_eq!(shown(&cluster.state, 0), "default/web -> 2 at 1\n");
}

#[test]
fn apply_ignores_lan_interface() {
    let mut cluster = upgraded(&[100, 1000]);
    cluster.deploy("web", "a", in_mode(NetworkMode::Lan, 100));
    cluster.ok(place("web", 1, 1));
    // The larger generation must move, so `apply` plans a placement on the other host.
    cluster.deploy("web", "b", in_mode(NetworkMode::Lan, 500));
}

/// The VMs `one` and `two` have rolled back to generations that need an address, and `free` addresses are left.
fn rolled_back(free: usize) -> Cluster {
    let mut cluster = upgraded(&[1000]);
    for name in ["one", "two"] {
        cluster.deploy_running(name, 1, in_mode(NetworkMode::Cluster, 1));
        cluster.deploy(name, "b", spec(1));
    }
    cluster.ok(Command::Network(NetworkCommand::Enable { range: "10.9.9.0/24".parse().unwrap() }));
    let filler = |number| definition(&format!("vm{number}"), "a", in_mode(NetworkMode::Cluster, 1));
    cluster.ok(deploy((free..253).map(filler).collect()));
    for name in ["one", "two"] {
        let unhealthy = HealthStatus::Unhealthy { reason: "no response".into() };
        cluster.ok(report(1, name, 1, running(2, unhealthy)));
        cluster.ok(report(1, name, 1, failed(2, "exited")));
        assert_eq!((cluster.vm(name).target.0, cluster.vm(name).run.host()), (1, None));
    }
    cluster
}

fn decisions(cluster: &Cluster) -> Vec<String> {
    let plan = shown(&cluster.state, u64::MAX);
    plan.lines().filter(|line| !line.starts_with("default/vm")).map(str::to_owned).collect()
}

#[test]
fn vm_waits_until_an_address_is_free() {
    let mut cluster = rolled_back(1);
    let waiting = "default/two: the range 10.9.9.0/24 has no free address for the VM; delete an unused VM, or \
                   choose a larger range with `blixard cluster network enable --range CIDR`";
    assert_eq!(decisions(&cluster), ["default/one -> 1 at 2", waiting]);
    cluster.ok(place("one", 1, 2));
    assert_eq!(decisions(&cluster), [waiting]);
    cluster.ok(discard("vm1"));
    assert_eq!(decisions(&cluster), ["default/two -> 1 at 2"]);
}

#[test]
fn apply_accepts_placement_in_full_range() {
    let mut cluster = rolled_back(0);
    cluster.ok(place("one", 1, 2));
    assert_eq!(cluster.state.network.addresses.get(&vm("one")), None);
}
