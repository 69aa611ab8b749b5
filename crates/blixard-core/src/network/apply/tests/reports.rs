//! Tests of the nodes' reports of their addresses and port conflicts.

use super::*;
use crate::cluster::state::version::StateMachineVersion;
use crate::model::{PortConflict, REPORT_ENTRIES_MAX};

fn report_addresses(node: u64, count: usize) -> Command {
    let addresses = (0xc000_0200..).map(Ipv4Addr::from_bits).take(count).collect();
    let report = NodeReport { addresses, ..NodeReport::default() };
    Command::Network(NetworkCommand::Report { node: NodeId(node), report })
}

#[test]
fn map_has_the_addresses_of_every_role() {
    let mut net = Tracked::created_at(StateMachineVersion::V10);
    net.ok(report_addresses(1, 1));
    net.ok(report_addresses(9, 2));
    assert_eq!(net.ok(report_addresses(9, 2)), Outcome::Unchanged);
    let counts: Vec<_> = net.copy.all_nodes().map(|(id, node)| (id.0, node.report.addresses.len())).collect();
    assert_eq!(counts, [(1, 1), (2, 0), (9, 2)]);
}

#[test]
fn node_with_a_stopped_daemon_is_stale_from_the_next_deployment() {
    let mut cluster = Tracked::created_at(StateMachineVersion::V12);
    let is_stale = |cluster: &Tracked| cluster.copy.nodes[&NodeId(2)].is_stale;
    let with_lease =
        |start| session(2, start, crate::model::NodeFacts { restart_lease_ms: 60_000, ..facts(4096) });
    cluster.ok(add("web", publishing(Protocol::Tcp, 8080)));
    cluster.ok(with_lease(2));
    cluster.ok(Command::Fence(FenceCommand::ExtendLease {
        node: NodeId(2),
        daemon: crate::fixture::daemon(2, 2),
    }));
    assert!(!is_stale(&cluster));
    cluster.ok(add("web", networked()));
    assert!(is_stale(&cluster));
    cluster.ok(with_lease(3));
    assert!(!is_stale(&cluster));
}

#[test]
fn report_is_bounded_and_needs_version_10() {
    let mut net = Tracked::created_at(StateMachineVersion::V10);
    assert!(net.refused(report_addresses(1, REPORT_ENTRIES_MAX + 1)).contains("too large"));
    net.ok(report_addresses(1, REPORT_ENTRIES_MAX));
    let mut old = Tracked::created_at(StateMachineVersion::V9);
    assert!(old.refused(report_addresses(1, 1)).contains("version 10"));
}

#[test]
fn events_record_each_conflict_once() {
    let mut net = Tracked::created_at(StateMachineVersion::V10);
    let (node, since) = (NodeId(1), net.cluster.state.applied.revision());
    let on = |port| PortConflict {
        protocol: Protocol::Tcp,
        port,
        address: Ipv4Addr::LOCALHOST,
        uid: 0,
        privileged: true,
    };
    for ports in [[53, 80], [80, 443]] {
        let report = NodeReport { conflicts: ports.map(on).into(), ..NodeReport::default() };
        net.ok(Command::Network(NetworkCommand::Report { node, report }));
    }
    let events = net.cluster.state.events_after(since).unwrap().map(|event| event.kind.clone());
    let began = |port| EventKind::PortConflict { node, conflict: on(port) };
    let ended = EventKind::PortConflictEnded { node, conflict: on(53) };
    assert_eq!(events.collect::<Vec<_>>(), [began(53), began(80), ended, began(443)]);
}

#[test]
fn conflict_on_a_published_port_is_a_problem() {
    let mut net = Tracked::created_at(StateMachineVersion::V11);
    net.ok(add("web", publishing(Protocol::Tcp, 80)));
    let conflict = PortConflict {
        protocol: Protocol::Tcp,
        port: 80,
        address: Ipv4Addr::LOCALHOST,
        uid: 0,
        privileged: true,
    };
    let reported = |conflicts| {
        Command::Network(NetworkCommand::Report {
            node: NodeId(1),
            report: NodeReport { conflicts, ..NodeReport::default() },
        })
    };
    net.ok(reported([conflict].into()));
    net.cluster.clears(crate::problems::Kind::PortConflict, "node n1 has a conflict", reported([].into()));
}
