//! `node` and `status` with a node that has never connected, and without a leader.

use blixard_api::v1::{HostTerms, ListNodesResponse, Node, NodeFacts, NodeState, Role, StatusResponse};
use serde_json::json;

use super::daemon::{Daemon, Script};
use super::doctor::Problems;

pub(super) fn nodes() -> ListNodesResponse {
    let facts = NodeFacts {
        cpus: 16,
        memory_mib: 65_536,
        system: "x86_64-linux".to_owned(),
        kvm: true,
        kernel: "6.12.4".to_owned(),
        version: "0.1.0".to_owned(),
        disk_mib: Some(400_000),
        hypervisors: vec!["qemu".to_owned(), "crosvm".to_owned()],
        nix_version: "2.26.3".to_owned(),
        terms: Some(HostTerms {
            labels: [("zone".to_owned(), "a".to_owned())].into(),
            cpu_overcommit: 16,
            tenants: vec!["shop".to_owned()],
            hypervisors: vec![],
            shared_directories: [("/srv/media".to_owned(), false)].into(),
            virtiofs: true,
            devices: vec!["0000:01:00.0".to_owned()],
        }),
        machine_version: 3,
        restart_lease_ms: 120_000,
        ..NodeFacts::default()
    };
    let first = Node {
        id: 1,
        name: "a".to_owned(),
        roles: [Role::Server, Role::Host, Role::Builder].map(i32::from).to_vec(),
        state: NodeState::Ready.into(),
        facts: Some(facts),
        vms: 3,
        used_memory_mib: 2048,
        used_vcpus: 4,
        last_seen_ms: Some(super::NOW_MS - 2000),
        used_disk_mib: 1024,
        ..Node::default()
    };
    let second = Node {
        id: 2,
        name: "witness".to_owned(),
        roles: vec![Role::Server.into(), 77],
        state: NodeState::Joining.into(),
        ..Node::default()
    };
    ListNodesResponse { nodes: vec![first, second], revision: 42, incarnation: 1, now_ms: None }
}

#[tokio::test]
async fn node_list_includes_nodes_without_facts() {
    let daemon = Daemon::start(Script { nodes: nodes(), ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("node list -o wide").await, @"
    NAME      STATE     ROLES                 VMS   VCPUS   MEMORY           DISK              ID   SYSTEM         KVM   HYPERVISORS   KERNEL   NIX      VERSION   SEEN   LABELS
    a         ready     server,host,builder   3     4/256   2048/65536 MiB   1024/400000 MiB   1    x86_64-linux   yes   qemu,crosvm   6.12.4   2.26.3   0.1.0     2s     zone=a
    witness   joining   server,unknown        0     0/-     0/- MiB          0/- MiB           2    -              -     -             -        -        -         -      -
    --- exit 0
    ");
}

#[tokio::test]
async fn status_works_without_leader_or_snapshot() {
    let status = StatusResponse {
        cluster_id: "0123456789abcdef".repeat(2),
        incarnation: 1,
        node_name: "a".to_owned(),
        version: "0.1.0".to_owned(),
        term: 4,
        voters: vec![1, 2],
        voter_names: ["a", "witness"].map(str::to_owned).to_vec(),
        last_log_index: 120,
        applied_index: 119,
        vms: 5,
        nodes: 3,
        stale: "no leader\nanswers".to_owned(),
        ..StatusResponse::default()
    };
    let daemon = Daemon::start(Script { status, problems: Some(Problems::default()), ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("status -o wide").await, @"
    Nodes:        3
    VMs:          5
    Leader:       none
    Voters:       a, witness
    Cluster:      0123456789abcdef0123456789abcdef
    Answered by:  a
    Version:      0.1.0
    Incarnation:  1
    Term:         4
    Log:          119 applied of 120
    Problems:     none
    --- stderr
    warning: showing the last state known to a: no leader answers
    --- exit 0
    ");
}

#[tokio::test]
async fn restrictions_of_a_host_are_shown() {
    let daemon = Daemon::start(Script { nodes: nodes(), ..Script::default() });
    let shown = daemon.blixard("node show a").await.out;
    assert!(
        shown.contains("Hypervisors:  qemu, crosvm\n") && shown.contains("Tenants:      shop\n"),
        "{shown}"
    );
    let listed = daemon.blixard("node list --json").await.json();
    for (pointer, expected) in [
        ("/nodes/0/facts/hypervisors", json!(["qemu", "crosvm"])),
        ("/nodes/0/facts/policy/tenants", json!(["shop"])),
        ("/nodes/0/facts/policy/devices", json!(["0000:01:00.0"])),
        ("/nodes/1/facts", json!(null)),
        ("/nodes/1/lastSeenMs", json!(null)),
    ] {
        assert_eq!(listed.pointer(pointer), Some(&expected), "{pointer}");
    }
}

#[tokio::test]
async fn warning_about_a_lost_node_takes_one_line() {
    insta::assert_snapshot!(Daemon::start(Script::default()).blixard("node lost b --confirm --force").await, @"
    b: declared lost; 2 VMs will be rescheduled
      warning: its daemon answers
    --- exit 0
    ");
}
