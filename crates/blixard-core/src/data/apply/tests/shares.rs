//! A writable share keeps its VM on its host.

use std::assert_matches;

use blixard_model::Epoch;
use serde_json::{Value, json};

use super::*;
use crate::data::state::Image;
use crate::model::command::MoveRequest;
use crate::model::{DataChange, DirectoryUse, EventKind, InPartition};
use crate::ports::meter::Inodes;
use crate::problems::{Kind, NodeMeasurement, Observation, Space};

fn portable(node: u64, directories: &[&str]) -> Command {
    let report = DataReport::Portable(directories.iter().map(|&directory| directory.to_owned()).collect());
    data_report(node, report)
}

/// `db` runs on the first of two hosts that share `/srv`. Without `reported`, they have not been upgraded.
fn sharing(reported: Option<&[&str]>, is_disposable: bool, mut keys: Value) -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1024), (2, 1024)]);
    for node in [1, 2] {
        let mut facts = facts(1024);
        facts.policy.sharing.directories.insert("/srv".to_owned(), DirectoryUse::Write);
        cluster.ok(session(node, 1, facts));
        if let Some(directories) = reported {
            cluster.ok(portable(node, directories));
        }
    }
    keys["shares"] = json!([{ "tag": "a", "source": "/srv", "protocol": "9p", "disposable": is_disposable }]);
    cluster.push(&[("db", "one", keys)]);
    cluster.prove("db", true);
    cluster
}

#[test]
fn only_a_share_with_local_data_pins_and_prevents_a_surge() {
    for (reported, is_disposable, on_partition, expected) in [
        (&[][..], false, "auto", (true, InPartition::MayRun, false)),
        (&[], false, "stop", (true, InPartition::Stops, false)),
        (&[], false, "replace", (false, InPartition::Replaced, false)),
        (&[], true, "auto", (false, InPartition::Stops, true)),
        (&["/srv"], false, "auto", (false, InPartition::Stops, true)),
    ] {
        let keys = json!({ "placement": { "onPartition": on_partition }, "update": { "strategy": "surge" } });
        let cluster = sharing(Some(reported), is_disposable, keys);
        let state = &cluster.state;
        let db = cluster.vm("db");
        let is_pinned = state.target_share_pin(&vm("db")).is_some();
        assert_eq!((is_pinned, db.in_partition, state.moves_by_surge(&vm("db"), db)), expected);
    }
}

#[test]
fn drain_and_move_leave_a_vm_with_its_share() {
    for moves_volumes in [false, true] {
        let mut cluster = sharing(Some(&[]), false, json!({}));
        cluster.ok(moves::drain_of_first(moves_volumes));
        let plan = scheduler::drain::plan(&cluster.state, cluster.at);
        assert!(plan.staying[&vm("db")].is_lasting() && plan.moves.is_empty() && plan.operations.is_empty());
        let request = MoveRequest { to: NodeId(2), live: None, is_drain: false };
        cluster.refuses(begin(OperationRequest::Move(request)), "shared directories of n1");
        cluster.ok(begin(OperationRequest::MoveWithoutShares(request)));
    }
}

#[test]
fn upgrade_pins_without_a_restart_until_the_pin_is_released() {
    let mut cluster = sharing(None, false, json!({}));
    let grant = assignments_of(&cluster.state, NodeId(1));
    cluster.ok(portable(1, &[]));
    assert_eq!(assignments_of(&cluster.state, NodeId(1)), grant);
    assert_matches!(
        cluster.state.events.iter().last().unwrap().kind,
        EventKind::Data { change: DataChange::Pinned { .. }, .. }
    );
    cluster.ok(lost(1));
    assert!(cluster.waiting("db").unwrap().contains("--leave-directories"));
    cluster.refuses(place("db", 2, 2), "shared directories of n1");
    cluster.ok(Command::Data(DataCommand::ReleaseShares { vm: vm("db"), to: None }));
    cluster.ok(place("db", 2, 2));
}

fn state_share() -> Value {
    json!({ "shares": [{ "tag": "a", "source": "/srv", "protocol": "9p", "state": true }] })
}

/// The share has been in use before it is marked.
fn with_state() -> Cluster {
    let mut cluster = sharing(Some(&[]), false, json!({}));
    cluster.push(&[("db", "two", state_share())]);
    cluster.ok(report(1, "db", 1, VmReport::Stopped));
    cluster.refuses(place("db", 2, 2), "shared directories of n1");
    cluster.prove("db", true);
    cluster
}

#[test]
fn share_that_grows_beyond_the_quota_stops_its_vm() {
    let desired_after = |sizes: &[u64]| {
        let mut cluster = with_state();
        cluster.ok(policy(r#"{"tenants":{"default":{"quota":{"diskMib":50}}}}"#));
        for &size_mib in sizes {
            let report = DataReport::Measured { volume: "db:a".parse().unwrap(), size_mib, files: 1 };
            cluster.ok(data_report(1, report));
        }
        cluster.vm("db").desired
    };
    assert_eq!(desired_after(&[1, 51]), Desired::Stopped);
    for sizes in [&[1, 50][..], &[200], &[200, 201], &[200, 100]] {
        assert_eq!(desired_after(sizes), Desired::Running, "{sizes:?}");
    }
}

#[test]
fn relative_share_counts_against_its_host_without_a_quota() {
    let mut cluster = sharing(Some(&[]), false, json!({}));
    let share = json!({ "shares": [{ "tag": "b", "source": "files", "protocol": "9p", "state": true }] });
    cluster.push(&[("app", "one", share)]);
    cluster.prove("app", true);
    let (volume, _) = cluster.orders(1).measured.pop_first().unwrap();
    let before_mib = cluster.state.usage(NodeId(1)).disk_mib;
    let report = DataReport::Measured { volume, size_mib: 46, files: 1 };
    cluster.ok(data_report(1, report));
    assert_eq!(cluster.state.usage(NodeId(1)).disk_mib - before_mib, 45);
}

#[test]
fn full_disk_names_the_shares_that_take_what_it_lacks() {
    let mut cluster = sharing(Some(&[]), false, json!({}));
    for (name, size_mib, files) in [("films", 90, 3), ("mails", 2, 5000)] {
        let share = json!({ "shares": [{ "tag": "b", "source": "files", "protocol": "9p", "state": true }] });
        cluster.push(&[(name, "one", share)]);
        cluster.prove(name, true);
        let report = DataReport::Measured { volume: format!("{name}:b").parse().unwrap(), size_mib, files };
        cluster.ok(data_report(1, report));
    }
    let summary = |available_bytes, free_inodes| {
        let inodes = Inodes::of(free_inodes, 6000);
        let disk = Space { name: "/var".to_owned(), available_bytes, size_bytes: 100 << 20, inodes };
        let measured = [(NodeId(1), NodeMeasurement { disks: vec![disk], ..NodeMeasurement::default() })];
        cluster.observed(Kind::Disk, &Observation::default(), &measured.into()).concat()
    };
    assert!(summary(0, 6000).ends_with("default/films:b (90 MiB), default/mails:b (2 MiB)"));
    assert!(summary(50 << 20, 0).ends_with("default/mails:b (5000 files), default/films:b (3 files)"));
}

#[test]
fn state_share_stays_on_its_host_and_has_one_writer() {
    let mut cluster = with_state();
    let request = MoveRequest { to: NodeId(2), live: None, is_drain: false };
    cluster.refuses(begin(OperationRequest::MoveWithoutShares(request)), "holds state");
    let plain = json!({ "shares": [{ "tag": "a", "source": "/srv", "protocol": "9p" }] });
    let image = json!({ "volumes": [{ "name": "b", "image": "/srv/b.img", "sizeMib": 8 }] });
    for (name, keys) in [("web", state_share()), ("web", plain.clone()), ("web", image)] {
        let (command, _) = cluster.plan_flake(&[(name, "three", keys)], false).unwrap();
        cluster.refuses(Command::Deploy(command), "overlaps one of VM default/db");
    }
    // The commit that has marked the share can be reverted.
    cluster.push(&[("db", "one", plain)]);
    assert_eq!(cluster.state.target_share_pin(&vm("db")), Some(NodeId(1)));
    assert!(cluster.state.created_images(&vm("db"), |_| true).is_err());
}

#[test]
fn copy_cannot_choose_a_path_of_the_host() {
    let cluster = with_state();
    let restored = |name, first: &str| {
        let image = |image: &str| Image { image: image.to_owned(), size_mib: 1, instance: Epoch(0) };
        let stored =
            [("a".parse().unwrap(), image(first)), ("b".parse().unwrap(), image("/etc/shadow"))].into();
        let images = cluster.state.restored_images(&vm(name), NodeId(1), &stored);
        images.map_or_else(
            |error| error.to_string(),
            |all| all.into_values().map(|volume| volume.image).collect(),
        )
    };
    assert_eq!(restored("db", "/etc/"), "/srv/");
    assert!(restored("db", "a.img").contains("a disk image in the other"));
    assert!(restored("other", "/srv/").contains("only a deployed VM"));
}

#[test]
fn delayed_first_start_waits_while_two_hosts_have_its_path() {
    let mut cluster = sharing(Some(&[]), true, json!({}));
    let share = json!({ "tag": "a", "source": "/srv", "protocol": "9p", "state": true });
    cluster.halt("db");
    cluster.push(&[("db", "two", json!({ "shares": [share] }))]);
    cluster.state.data.share_hosts.clear();
    assert!(cluster.waiting("db").unwrap().contains("could start on n1 or n2"));
    cluster.state.nodes.get_mut(&NodeId(2)).unwrap().eligibility = crate::model::Eligibility::Cordoned;
    assert_eq!(cluster.waiting("db"), None);
}
