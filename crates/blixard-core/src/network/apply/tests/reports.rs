//! Tests of the nodes' reports of their addresses and port conflicts.

use super::*;
use crate::cluster::state::version::StateMachineVersion;
use crate::fixture::daemon;
use crate::model::{PortConflict, REPORT_ENTRIES_MAX};

fn report_addresses(node: u64, count: usize) -> Command {
    let addresses = (0xc000_0200..).map(Ipv4Addr::from_bits).take(count).collect();
    node_report(node, NodeReport { addresses, ..NodeReport::default() })
}

fn conflict(port: u16) -> PortConflict {
    PortConflict { protocol: Protocol::Tcp, port, address: Ipv4Addr::LOCALHOST, uid: 0, privileged: true }
}

fn report_conflicts(ports: &[u16]) -> Command {
    let conflicts = ports.iter().copied().map(conflict).collect();
    node_report(1, NodeReport { conflicts, ..NodeReport::default() })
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
    let with_lease = |start| session(2, start, NodeFacts { restart_lease_ms: 60_000, ..facts(4096) });
    cluster.ok(add("web", publishing(Protocol::Tcp, 8080)));
    cluster.ok(with_lease(2));
    cluster.ok(Command::Fence(FenceCommand::ExtendLease { node: NodeId(2), daemon: daemon(2, 2) }));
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
    let node = NodeId(1);
    let since = net.cluster.state.applied.revision();
    net.ok(report_conflicts(&[53, 80]));
    net.ok(report_conflicts(&[80, 443]));
    let events = net.cluster.state.events_after(since).unwrap().map(|event| event.kind.clone());
    let began = |port| EventKind::PortConflict { node, conflict: conflict(port) };
    let ended = EventKind::PortConflictEnded { node, conflict: conflict(53) };
    assert_eq!(events.collect::<Vec<_>>(), [began(53), began(80), ended, began(443)]);
}

#[test]
fn conflict_on_a_published_port_is_a_problem() {
    let mut net = Tracked::created_at(StateMachineVersion::V11);
    net.ok(add("web", publishing(Protocol::Tcp, 80)));
    net.ok(report_conflicts(&[80]));
    net.cluster.clears(crate::problems::Kind::PortConflict, "node n1 has a conflict", report_conflicts(&[]));
}
