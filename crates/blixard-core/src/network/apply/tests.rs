//! Tests of address allocation, published ports and the network map.

mod ingress;
mod reports;

use std::assert_matches;
use std::net::Ipv4Addr;

use blixard_model::definition::{CheckTarget, Identity, Network, NetworkMode, Port, Protocol};
use blixard_model::network::{DNS_PORT, TUNNEL_PORT};
use blixard_model::{ClusterId, Definition};

use super::*;
use crate::cluster::state::version::StateMachineVersion;
use crate::fencing::assignment::{Attachment, Intent, assignments_of};
use crate::fixture::{
    Cluster, back, begin_incarnation, definition, delete, deploy, deploy_replicas, desired, discard, facts,
    lost, place, register, report, restart, running, session, spec, vm,
};
use crate::model::command::{Command, FenceCommand, MembershipCommand, RolloutCommand};
use crate::model::{Desired, HealthStatus, NodeFacts, VmReport};
use crate::network::map::{MapChange, MapTracker, NetworkMap};

/// A cluster whose tracker and a host's copy of the map are compared with the state after every command.
struct Tracked {
    cluster: Cluster,
    tracker: MapTracker,
    copy: NetworkMap,
    last_change: Option<MapChange>,
}

impl Tracked {
    /// A cluster that was created at this version, with the server 9 and the hosts 1 and 2.
    fn created_at(machine_version: StateMachineVersion) -> Self {
        let tracker = MapTracker::default();
        let copy = NetworkMap::default();
        let mut this = Self { cluster: Cluster::default(), tracker, copy, last_change: None };
        this.ok(Command::InitCluster { cluster: ClusterId([1; 16]), machine_version });
        this.ok(register(9, &[Role::Server]));
        for node in [1, 2] {
            this.ok(register(node, &[Role::Host]));
            this.ok(session(node, 1, facts(4096)));
        }
        this.cluster.arm();
        this
    }

    fn new() -> Self {
        Self::created_at(StateMachineVersion::V9)
    }

    fn upgraded() -> Self {
        let mut this = Self::created_at(StateMachineVersion::V1);
        this.ok(Command::AnnounceVersion { node: NodeId(9), newest: StateMachineVersion::V9 });
        // The hosts can now announce their versions.
        for node in [1, 2] {
            this.ok(session(node, 1, facts(4096)));
        }
        this
    }

    fn apply(&mut self, command: Command) -> Result<Outcome, Rejection> {
        let outcome = self.cluster.apply(command);
        self.last_change = self.tracker.follow(&self.cluster.state);
        if let Some(change) = &self.last_change {
            self.copy.apply(change);
        }
        let map = NetworkMap::of(&self.cluster.state);
        assert_eq!((self.tracker.map(), &self.copy), (&map, &map));
        outcome
    }

    #[track_caller]
    fn ok(&mut self, command: Command) -> Outcome {
        self.apply(command).unwrap()
    }

    #[track_caller]
    fn refused(&mut self, command: Command) -> String {
        let before = self.cluster.state.network.clone();
        let rejection = self.apply(command).unwrap_err();
        assert_eq!(self.cluster.state.network, before);
        let stored = serde_json::to_vec(&rejection).unwrap();
        assert_eq!(serde_json::from_slice::<Rejection>(&stored).unwrap(), rejection);
        rejection.to_string()
    }

    fn start(&mut self, name: &str, node: u64, epoch: u64) {
        self.ok(place(name, node, epoch));
        self.ok(report(node, name, epoch, running(1, HealthStatus::Healthy)));
    }

    fn address(&self, name: &str) -> Option<Ipv4Addr> {
        self.copy.vms.get(&vm(name)).map(|vm| vm.address)
    }

    fn is_healthy(&self, name: &str) -> bool {
        self.copy.vms[&vm(name)].healthy
    }

    fn attachment(&self, name: &str, node: u64) -> Attachment {
        self.cluster.assigned_run(name, node).network
    }
}

fn networked() -> Definition {
    Definition { identity: Some(Identity::default()), network: Some(Network::default()), ..spec(100) }
}

fn publishing(protocol: Protocol, publish: u16) -> Definition {
    let port = Port::new(80, Some(publish), protocol);
    Definition { ports: [("main".to_owned(), port)].into(), ..networked() }
}

fn add(name: &str, spec: Definition) -> Command {
    deploy(vec![definition(name, "a", spec)])
}

fn add_many(count: usize) -> Command {
    deploy((0..count).map(|number| definition(&format!("vm{number}"), "a", networked())).collect())
}

fn enable(range: &str) -> Command {
    Command::Network(NetworkCommand::Enable { range: range.parse().unwrap() })
}

fn key(digit: &str) -> String {
    format!("{}A=", digit.repeat(42))
}

fn announce(node: u64, key: String, port: u16) -> Command {
    Command::Network(NetworkCommand::AnnounceTunnel { node: NodeId(node), key, port })
}

fn node_report(node: u64, report: NodeReport) -> Command {
    Command::Network(NetworkCommand::Report { node: NodeId(node), report })
}

const fn ip(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 213, 0, last)
}

const fn attached(last: u8) -> Attachment {
    Attachment::Cluster { address: ip(last), range: AddressRange::DEFAULT }
}

#[test]
fn address_is_not_in_use_after_leaving_cluster_network() {
    let mut net = Tracked::new();
    net.ok(add("web", networked()));
    net.start("web", 1, 1);
    let network = Some(Network { mode: NetworkMode::Lan, ..Network::default() });
    net.ok(add("web", Definition { network, ..networked() }));
    assert_eq!(net.cluster.state.address_in_use(&vm("web")), Some(ip(2)), "the old generation still runs");
    net.ok(report(1, "web", 1, running(2, HealthStatus::Healthy)));
    assert_eq!((net.cluster.state.address_in_use(&vm("web")), net.address("web")), (None, Some(ip(2))));
}

#[test]
fn vms_and_hosts_share_one_pool() {
    let mut net = Tracked::new();
    net.ok(add("web", networked()));
    net.ok(add("plain", spec(100)));
    net.ok(announce(1, key("a"), 7441));
    net.ok(add("db", networked()));
    assert_eq!(["web", "plain", "db"].map(|name| net.address(name)), [Some(ip(2)), None, Some(ip(4))]);
    assert_eq!(net.copy.nodes[&NodeId(1)].tunnel.as_ref().unwrap().address, ip(3));
}

#[test]
fn address_survives_restart_failover_and_update() {
    let mut net = Tracked::new();
    net.ok(add("web", networked()));
    net.start("web", 1, 1);
    assert!(net.is_healthy("web"));
    net.ok(restart("web"));
    assert!(!net.is_healthy("web"));
    net.ok(report(1, "web", 1, VmReport::Stopped));
    net.start("web", 1, 2);
    net.ok(lost(1));
    net.start("web", 2, 3);
    net.ok(add("web", publishing(Protocol::Tcp, 8080)));
    assert_eq!(net.attachment("web", 2), attached(2));
    assert!(net.copy.vms[&vm("web")].published.is_empty(), "the old generation still runs");
    net.ok(report(2, "web", 3, running(2, HealthStatus::Healthy)));
    assert_eq!(net.copy.vms[&vm("web")].published.len(), 1);
}

#[test]
fn address_is_freed_with_vm_record() {
    let mut net = Tracked::new();
    net.ok(add("web", publishing(Protocol::Tcp, 8080)));
    net.start("web", 1, 1);
    net.ok(discard("web"));
    net.ok(report(1, "web", 1, VmReport::Stopped));
    assert_eq!(net.address("web"), Some(ip(2)));
    assert!(net.copy.vms[&vm("web")].published.is_empty(), "another VM may claim the port");
    net.ok(report(1, "web", 1, VmReport::FilesGone));
    assert!(net.cluster.state.network.addresses.is_empty());
    net.ok(add("next", networked()));
    assert_eq!(net.address("next"), Some(ip(3)), "a freed address is reused last");
}

#[test]
fn full_range_rejects_until_address_is_freed() {
    let mut net = Tracked::new();
    net.ok(enable("10.213.0.0/24"));
    net.ok(add_many(253));
    assert_eq!((net.address("vm0"), net.address("vm252")), (Some(ip(2)), Some(ip(254))));
    let full = "the range 10.213.0.0/24 has 253 addresses, but the VMs and hosts need 254";
    assert_eq!(net.refused(add("more", networked())), full);
    assert_eq!(net.refused(announce(1, key("a"), 7441)), full);
    net.ok(add("vm3", publishing(Protocol::Tcp, 8080)));
    net.ok(delete("vm7"));
    net.ok(add("more", networked()));
    assert_eq!(net.address("more"), Some(ip(9)));
}

#[test]
fn range_must_fit_vms_without_address() {
    let mut net = Tracked::upgraded();
    net.ok(add_many(254));
    assert!(net.refused(enable("10.213.0.0/24")).ends_with("need 254"));
}

#[test]
fn range_changes_only_while_vms_are_stopped() {
    let mut net = Tracked::new();
    net.ok(announce(1, key("a"), 7441));
    net.ok(add("web", networked()));
    net.start("web", 1, 1);
    assert_eq!(net.ok(enable("10.213.0.0/16")), Outcome::Unchanged);
    assert!(net.refused(enable("172.20.0.0/24")).contains("web is running"));
    net.ok(desired("web", Desired::Stopped));
    net.ok(report(1, "web", 1, VmReport::Stopped));
    net.ok(enable("172.20.0.0/24"));
    assert_eq!(net.address("web"), Some(Ipv4Addr::new(172, 20, 0, 2)));
    assert_eq!(net.cluster.state.network.tunnels[&NodeId(1)].address, Ipv4Addr::new(172, 20, 0, 3));
}

#[test]
fn published_port_has_one_owner() {
    let mut net = Tracked::new();
    net.ok(add("web", publishing(Protocol::Tcp, 8080)));
    let refused = net.refused(add("other", publishing(Protocol::Tcp, 8080)));
    assert!(refused.contains("the published port 8080/tcp: it is already used by"), "{refused}");
    net.ok(add("other", publishing(Protocol::Udp, 8080)));
}

#[test]
fn ports_of_hosts_cannot_be_published() {
    use Protocol::{Tcp, Udp};
    let mut net = Tracked::new();
    let address = "n1:9000".parse().unwrap();
    net.ok(Command::Membership(MembershipCommand::SetAddress { node: NodeId(1), address }));
    net.ok(announce(1, key("a"), 9001));
    for (protocol, port) in [(Tcp, 22), (Tcp, 9000), (Tcp, DNS_PORT), (Udp, 9001), (Udp, TUNNEL_PORT)] {
        assert!(net.refused(add("web", publishing(protocol, port))).contains("cannot publish"));
    }
    net.ok(add("web", publishing(Udp, 22)));
}

#[test]
fn upgraded_cluster_keeps_network_disabled() {
    let mut net = Tracked::upgraded();
    assert_eq!(net.cluster.state.machine_version, StateMachineVersion::V9);
    assert!(!serde_json::to_string(&net.cluster.state).unwrap().contains("network"));
    let mut checked = networked();
    checked.health.checks = vec![CheckTarget::Tcp { address: ":80".to_owned() }.into()];
    for command in
        [add("web", publishing(Protocol::Tcp, 8080)), add("web", checked), announce(1, key("a"), 1)]
    {
        assert!(net.refused(command).ends_with("the cluster network is disabled"));
    }
}

#[test]
fn network_commands_need_version_9() {
    let mut net = Tracked::created_at(StateMachineVersion::V1);
    assert!(net.refused(enable("10.213.0.0/16")).ends_with("version 5"));
}

#[test]
fn network_keys_need_upgraded_host() {
    let mut net = Tracked::new();
    net.ok(session(1, 1, NodeFacts { machine_version: StateMachineVersion::V1, ..facts(4096) }));
    net.ok(add("web", networked()));
    assert_matches!(net.apply(place("web", 1, 1)), Err(Rejection::Unfit { .. }));
}

#[test]
fn running_vm_gets_address_at_next_placement() {
    let mut net = Tracked::upgraded();
    net.ok(add("web", networked()));
    net.start("web", 1, 1);
    net.ok(enable("10.213.0.0/16"));
    net.ok(add("web", networked()));
    assert_eq!(net.attachment("web", 1), Attachment::None);
    net.ok(restart("web"));
    net.ok(report(1, "web", 1, VmReport::Stopped));
    net.start("web", 1, 2);
    assert_eq!(net.attachment("web", 1), attached(2));
}

#[test]
fn tunnel_key_is_valid_and_unique() {
    let mut net = Tracked::new();
    for invalid in [String::new(), key("\n"), "a".repeat(44), format!("{}=", "a".repeat(43))] {
        assert!(net.refused(announce(1, invalid, 7441)).contains("is invalid"));
    }
    net.ok(announce(1, key("a"), 7441));
    assert_eq!(net.ok(announce(1, key("a"), 7441)), Outcome::Unchanged);
    assert!(net.refused(announce(2, key("a"), 7441)).ends_with("already used by node 1"));
    net.ok(announce(1, key("b"), 7442));
    assert_eq!(
        net.cluster.state.network.tunnels[&NodeId(1)],
        Tunnel { address: ip(2), key: key("b"), port: 7442 }
    );
}

#[test]
fn removed_node_frees_its_address() {
    let mut net = Tracked::new();
    net.ok(announce(1, key("a"), 7441));
    net.ok(Command::Membership(MembershipCommand::RemoveNode { node: NodeId(1) }));
    net.ok(Command::Membership(MembershipCommand::ForgetNode { node: NodeId(1) }));
    assert!(net.cluster.state.network.tunnels.is_empty());
}

#[test]
fn vm_on_lost_host_is_unhealthy() {
    let mut net = Tracked::new();
    let mut kept = networked();
    kept.placement.on_partition = blixard_model::definition::OnPartition::Keep;
    net.ok(add("web", kept));
    net.start("web", 1, 1);
    net.ok(lost(1));
    assert_eq!((net.is_healthy("web"), net.copy.vms[&vm("web")].node), (false, Some(NodeId(1))));
    net.ok(back(1));
    assert!(net.is_healthy("web"));
}

#[test]
fn moved_vm_yields_one_entry() {
    let mut net = Tracked::new();
    net.ok(add_many(20));
    net.start("vm3", 1, 1);
    for command in [report(1, "vm3", 1, VmReport::Stopped), place("vm3", 2, 2)] {
        net.ok(command);
        let change = net.last_change.take().unwrap();
        assert_eq!((change.whole, change.nodes.len(), change.vms.len()), (false, 0, 1));
    }
    net.ok(add("plain", spec(100)));
    assert_eq!(net.last_change, None);
}

#[test]
fn tracker_follows_replaced_state() {
    let mut net = Tracked::new();
    let earlier = net.cluster.state.clone();
    net.ok(add("web", networked()));
    net.copy.apply(&NetworkMap::of(&earlier).whole());
    net.tracker.follow(&earlier).unwrap();
    assert_eq!(net.tracker.map(), &net.copy);
    net.cluster.state.events_forgotten = net.cluster.state.applied.revision();
    net.tracker.follow(&net.cluster.state).unwrap();
    assert_eq!(net.tracker.map(), &NetworkMap::of(&net.cluster.state));
}

#[test]
fn restored_and_recovered_state_keeps_addresses() {
    let mut net = Tracked::new();
    net.ok(announce(1, key("a"), 7441));
    net.ok(add("web", networked()));
    net.start("web", 1, 1);
    let before = net.cluster.state.network.clone();
    net.cluster.state = serde_json::from_slice(&serde_json::to_vec(&net.cluster.state).unwrap()).unwrap();
    net.ok(begin_incarnation(2, Some(9)));
    assert_eq!(net.cluster.state.network, before);
}

#[test]
fn lan_mac_is_local_unicast_and_differs_between_vms() {
    let net = Tracked::upgraded();
    let lan =
        Definition { network: Some(Network { mode: NetworkMode::Lan, ..Network::default() }), ..networked() };
    let [web, db] = ["web", "db"].map(|name| Attachment::of(&net.cluster.state, &vm(name), &lan));
    assert_matches!(web, Attachment::Lan { mac: [first, ..] } if first & 3 == 2);
    assert_ne!(web, db);
}

#[test]
fn replica_leaves_map_before_it_stops() {
    let mut cluster = Tracked::created_at(StateMachineVersion::V9);
    let spec = publishing(Protocol::Tcp, 8080);
    cluster.ok(deploy_replicas("web", 2, "a", &spec));
    cluster.start("web-0", 1, 1);
    cluster.start("web-1", 2, 1);
    assert!(cluster.copy.vms.values().all(|replica| replica.healthy && replica.group == Some(vm("web"))));
    for _ in 0..3 {
        cluster.cluster.at.0 += 60_000;
        cluster.ok(Command::Rollout(RolloutCommand::Advance));
    }

    cluster.ok(deploy_replicas("web", 2, "b", &spec));
    cluster.ok(Command::Rollout(RolloutCommand::Advance));
    assert_eq!([cluster.is_healthy("web-0"), cluster.is_healthy("web-1")], [false, true]);
    let assignments = assignments_of(&cluster.cluster.state, NodeId(1)).assignments;
    assert_matches!(assignments[&vm("web-0")].intent, Intent::Run(_));
}

#[test]
fn stored_map_without_groups_loads() {
    let stored = r#"{"range":null,"nodes":{},"vms":{"shop/web":{"address":"10.213.0.2","node":1,"healthy":true,"allow_from":[],"published":[]}}}"#;
    let map: NetworkMap = serde_json::from_str(stored).unwrap();
    assert_eq!(serde_json::to_string(&map).unwrap(), stored);
}
