//! `blixard node …` and `blixard status`.

use blixard_api::v1::VmStatus;
use blixard_api::v1::{HostTerms, ListNodesResponse, Node, NodeFacts, NodeState, Role, StatusResponse};

use blixard_api::v1::SetAdmissionResponse;

use super::daemon::{Daemon, Script};
use super::doctor::Problems;
use super::vm::vm;

pub(super) fn nodes() -> ListNodesResponse {
    let facts = NodeFacts {
        cpu: String::new(),
        has_ceph: false,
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
        shared_volumes: [].into(),
        machine_version: 3,
        restart_lease_ms: 120_000,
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

fn status() -> StatusResponse {
    StatusResponse {
        cluster_id: "0123456789abcdef".repeat(2),
        incarnation: 1,
        node: 1,
        node_name: "a".to_owned(),
        version: "0.1.0".to_owned(),
        term: 4,
        leader: Some(1),
        leader_name: "a".to_owned(),
        voters: vec![1, 2],
        voter_names: ["a", "witness"].map(str::to_owned).to_vec(),
        last_log_index: 120,
        applied_index: 119,
        snapshot_index: Some(100),
        vms: 5,
        vms_healthy: 4,
        nodes: 3,
        ..StatusResponse::default()
    }
}

#[tokio::test]
async fn node_list_includes_nodes_without_facts() {
    let daemon = Daemon::start(Script { nodes: nodes(), ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("node list").await, @"
    NAME      STATE     ROLES                 VMS   VCPUS   MEMORY           DISK
    a         ready     server,host,builder   3     4/256   2048/65536 MiB   1024/400000 MiB
    witness   joining   server,unknown        0     0/-     0/- MiB          0/- MiB
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("node list -o wide").await, @"
    NAME      STATE     ROLES                 VMS   VCPUS   MEMORY           DISK              ID   SYSTEM         KVM   HYPERVISORS   KERNEL   NIX      VERSION   SEEN   LABELS
    a         ready     server,host,builder   3     4/256   2048/65536 MiB   1024/400000 MiB   1    x86_64-linux   yes   qemu,crosvm   6.12.4   2.26.3   0.1.0     2s     zone=a
    witness   joining   server,unknown        0     0/-     0/- MiB          0/- MiB           2    -              -     -             -        -        -         -      -
    --- exit 0
    ");
}

#[tokio::test]
async fn node_list_json_has_all_fields() {
    let daemon = Daemon::start(Script { nodes: nodes(), ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("node list -o json").await, @r#"
    {
      "nodes": [
        {
          "node": "a",
          "nodeId": 1,
          "roles": [
            "server",
            "host",
            "builder"
          ],
          "state": "ready",
          "drained": false,
          "vms": 3,
          "usedVcpus": 4,
          "usedMemoryMib": 2048,
          "usedDiskMib": 1024,
          "facts": {
            "cpus": 16,
            "memoryMib": 65536,
            "diskMib": 400000,
            "system": "x86_64-linux",
            "kvm": true,
            "hypervisors": [
              "qemu",
              "crosvm"
            ],
            "kernel": "6.12.4",
            "nixVersion": "2.26.3",
            "version": "0.1.0",
            "policy": {
              "labels": {
                "zone": "a"
              },
              "cpuOvercommit": 16,
              "tenants": [
                "shop"
              ],
              "hypervisors": [],
              "sharedDirectories": {
                "/srv/media": false
              },
              "virtiofs": true,
              "devices": [
                "0000:01:00.0"
              ]
            }
          },
          "address": null,
          "raftRole": null,
          "lastSeenMs": 1763942398000,
          "bootId": null
        },
        {
          "node": "witness",
          "nodeId": 2,
          "roles": [
            "server",
            "unknown"
          ],
          "state": "joining",
          "drained": false,
          "vms": 0,
          "usedVcpus": 0,
          "usedMemoryMib": 0,
          "usedDiskMib": 0,
          "facts": null,
          "address": null,
          "raftRole": null,
          "lastSeenMs": null,
          "bootId": null
        }
      ],
      "revision": 42,
      "incarnation": 1,
      "after": "42"
    }
    --- exit 0
    "#);
}

#[tokio::test]
async fn status_counts_nodes_and_vms_by_state() {
    let vms =
        [VmStatus::Healthy, VmStatus::Healthy, VmStatus::Succeeded, VmStatus::Failed, VmStatus::Healthy];
    let vms = vms.map(|status| vm("default/hello", status)).into();
    let daemon = Daemon::start(Script {
        status: StatusResponse { nodes: 2, ..status() },
        nodes: nodes(),
        vms,
        problems: Some(Problems::default()),
        ..Script::default()
    });
    insta::assert_snapshot!(daemon.blixard("status").await, @"
    Nodes:        2 (1 joining, 1 ready)
    VMs:          5 (1 failed, 3 healthy, 1 succeeded)
    Leader:       a
    Voters:       a, witness
    Cluster:      0123456789abcdef0123456789abcdef
    Answered by:  a
    Version:      0.1.0
    Problems:     none
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("status -o json").await, @r#"
    {
      "clusterId": "0123456789abcdef0123456789abcdef",
      "incarnation": 1,
      "node": "a",
      "nodeId": 1,
      "stale": null,
      "removed": false,
      "version": "0.1.0",
      "term": 4,
      "leader": "a",
      "leaderId": 1,
      "voters": [
        "a",
        "witness"
      ],
      "voterIds": [
        1,
        2
      ],
      "lastLogIndex": 120,
      "appliedIndex": 119,
      "snapshotIndex": 100,
      "nodes": 2,
      "vms": 5,
      "vmsHealthy": 4,
      "nodesByState": {
        "joining": 1,
        "ready": 1
      },
      "vmsByStatus": {
        "failed": 1,
        "healthy": 3,
        "succeeded": 1
      },
      "failover": null,
      "problems": [],
      "problemsTotal": 0,
      "vmsWithoutCopy": 0
    }
    --- exit 0
    "#);
}

#[tokio::test]
async fn status_works_without_leader_or_snapshot() {
    let status = StatusResponse {
        leader: None,
        leader_name: String::new(),
        snapshot_index: None,
        stale: "no leader\nanswers".to_owned(),
        ..status()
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
async fn cordon_uncordon_and_drain_set_eligibility() {
    let admitted = SetAdmissionResponse {
        sole_copies: Vec::new(),
        copying: false,
        node: "b".to_owned(),
        state: NodeState::Cordoned.into(),
        vms: 2,
        staying: vec![],
    };
    let daemon = Daemon::start(Script { admitted, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("node cordon b").await, @"
    b: cordoned, 2 VMs
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("node uncordon b -o json").await, @r#"
    {
      "node": "b",
      "state": "cordoned",
      "eligibility": "ineligible",
      "vms": 2,
      "staying": [],
      "soleCopies": []
    }
    --- exit 0
    "#);
    insta::assert_snapshot!(daemon.blixard("node drain b --no-wait").await, @"
    b: cordoned, 2 VMs
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("node drain b --max-parallel 0").await, @"
    --- stderr
    error: invalid value '0' for '--max-parallel <N>': 0 is not in 1..=4294967295

    For more information, try '--help'.
    --- exit 2
    ");
    insta::assert_snapshot!(daemon.calls(), @"
    b Cordoned, 0 at a time, until None ms, wait 0 ms
    b Open, 0 at a time, until None ms, wait 0 ms
    b Draining, 1 at a time, until None ms, wait 0 ms
    ");
}

#[tokio::test]
async fn node_lost_requires_confirm() {
    let daemon = Daemon::start(Script::default());
    insta::assert_snapshot!(daemon.blixard("node lost b").await, @"
    b: 2 VMs would be rescheduled, and would run twice if the node is still on
    --- stderr
    error: not confirmed; nothing was changed
    hint: run again with `--confirm`
    --- exit 6
    ");
    insta::assert_snapshot!(daemon.blixard("node lost b --confirm").await, @"
    b: declared lost; 2 VMs will be rescheduled
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("node lost b --confirm --force").await, @"
    b: declared lost; 2 VMs will be rescheduled
      warning: its daemon answers
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.calls(), @"
    would be lost b
    lost b
    lost b by force
    ");
}

#[tokio::test]
async fn node_show_lists_details_and_placed_vms() {
    let vms = vec![vm("shop/web", VmStatus::Healthy), vm("shop/old", VmStatus::Stopped)];
    let daemon = Daemon::start(Script { nodes: nodes(), vms, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("node show a").await, @"
    Name:         a
    ID:           1
    State:        ready
    Last seen:    2025-11-23T23:59:58Z (2s ago)
    Roles:        server, host, builder
    Raft role:    -
    Address:      -
    Labels:       zone=a
    vCPUs:        4/256
    Memory:       2048/65536 MiB
    Disk:         1024/400000 MiB
    System:       x86_64-linux, kernel 6.12.4
    CPUs:         16
    KVM:          yes
    Hypervisors:  qemu, crosvm
    Nix:          2.26.3
    Version:      0.1.0
    Tenants:      shop

    NAME       STATUS    NODE   GENERATION   VCPUS   MEMORY    REASON
    shop/web   healthy   a      2            1       256 MiB
    --- exit 0
    ");
    assert_eq!(daemon.blixard("node show 1 --json").await.json()["placedVms"][0]["vm"], "shop/web");
    assert_eq!(daemon.blixard("node ls -q -l zone=a").await.out, "a\n");
}

#[tokio::test]
async fn remove_dry_run_reports_blockers_and_changes_nothing() {
    let daemon = Daemon::start(Script { nodes: nodes(), ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("node remove a --dry-run").await, @"
    --- stderr
    error: node a cannot be removed
      it runs 3 VMs; move them with `blixard node drain a`
    --- exit 6
    ");
    assert_eq!(daemon.blixard("node remove witness --dry-run").await.out, "witness: would be removed\n");
    assert_eq!(daemon.calls(), "");
}
