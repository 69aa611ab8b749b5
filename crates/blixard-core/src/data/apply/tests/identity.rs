//! No VM starts on empty, stale or mixed data without a word, also across hosts and recoveries.

use std::assert_matches;

use blixard_model::{Epoch, Incarnation};
use serde_json::json;

use super::handover::{running_with, with_volume};
use super::*;
use crate::data::state::{FoundVolume, Image};
use crate::model::LeaderStamp;
use crate::model::command::{DataChoice, FenceCommand};

fn choose(choice: DataChoice) -> Command {
    Command::Data(DataCommand::Choose { vm: vm("db"), choice })
}

fn recover(cluster: &mut Cluster) {
    let stamp = LeaderStamp { incarnation: Incarnation(2), term: 1 };
    cluster
        .ok(Command::Fence(FenceCommand::BeginIncarnation { incarnation: Incarnation(2), survivor: None }));
    cluster.ok(Command::Fence(FenceCommand::EndQuarantine { stamp }));
    for node in [1, 2] {
        cluster.ok(session(node, 1, facts(1024)));
    }
}

#[test]
fn newer_instance_on_a_rejoined_host_stops_the_vm() {
    let mut cluster = cluster();
    recover(&mut cluster);
    cluster.boot("db", 1, HealthStatus::Healthy);
    let image = |name| FoundVolume {
        volume: format!("db:{name}").parse().unwrap(),
        image: Image { image: format!("{name}.img"), size_mib: 100, instance: Epoch(2) },
        identity: None,
    };
    let report = DataReport::Inventory(vec![image("data"), image("log")]);
    let inventory = data_report(2, report);
    cluster.ok(inventory.clone());
    assert!(!cluster.vm("db").should_keep_placement());
    cluster.halt("db");
    assert!(cluster.waiting("db").unwrap().contains("`blixard volume choose default/db --node n2`"));
    for (choice, node) in [(DataChoice::Current, 1), (DataChoice::Node(NodeId(2)), 2)] {
        let mut cluster = cluster.clone();
        cluster.ok(choose(choice));
        cluster.ok(inventory.clone());
        cluster.boot("db", node, HealthStatus::Healthy);
        assert_eq!(cluster.state.images_of(&vm("db")).count(), 4);
    }
}

#[test]
fn recovery_ends_a_restore_and_holds_a_half_installed_vm() {
    let mut cluster = cluster();
    cluster.take_snapshot("a");
    cluster.ok(restore::request("a"));
    let mut installing = cluster.clone();
    recover(&mut cluster);
    assert_eq!((cluster.result().reason(), cluster.waiting("db")), (Some("the cluster was recovered"), None));
    installing.finish(OperationPhase::Copying);
    installing.halt("db");
    recover(&mut installing);
    assert!(installing.waiting("db").unwrap().contains("its volumes may be incomplete"));
}

#[test]
fn restore_on_another_host_needs_every_volume() {
    let mut cluster = cluster();
    cluster.take_snapshot("a");
    let snapshot = cluster.state.data.snapshots.get_mut(&vm("db")).unwrap().values_mut().next().unwrap();
    snapshot.node = NodeId(2);
    snapshot.volumes.pop_last();
    cluster.refuses(restore::request("a"), "lacks volume default/db:log, which is on n1");
}

#[test]
fn backups_of_another_cluster_hold_a_new_vm() {
    let mut cluster = Cluster::with_hosts(&[(1, 1024)]);
    let (mut command, _) =
        cluster.plan_flake(&[("db", "one", with_volume("data", [None, None]))], false).unwrap();
    command.rollout.data.foreign_backups.insert(vm("db"), cluster.at);
    cluster.ok(Command::Deploy(command));
    cluster.refuses(place("db", 1, 1), "waits for its data");
    cluster.refuses(choose(DataChoice::Current), "does not wait for that decision");
    cluster.ok(choose(DataChoice::Empty));
    cluster.ok(place("db", 1, 1));
}

#[test]
fn every_host_knows_of_earlier_backups_and_hints_give_their_age() {
    let mut cluster = cluster();
    cluster.add_repository();
    cluster.deploy_protected("one", r#"{"backup":{"to":"offsite"}}"#);
    for has_backups in [false, true] {
        cluster.ok(back_up());
        cluster.finish(OperationPhase::Copying);
        assert_matches!(
            &cluster.orders(1).operations[&vm("db")].step,
            Some(Step::Upload(upload)) if upload.history.has_backups == has_backups
        );
        cluster.finish(OperationPhase::Uploading);
    }
    cluster.ok(lost(1));
    cluster.at.0 += 5 * 3_600_000;
    let reason = cluster.waiting("db").unwrap();
    assert!(reason.contains("`blixard backup restore default/db` (its last backup is 5 hours old), or"));
}

#[test]
fn changed_mount_point_and_label_are_warnings() {
    let keys = |path, label| json!({ "volumes": [{ "name": "a", "image": "a", "sizeMib": 8, "fsType": "ext4", "label": label, "mountPoint": path }] });
    let mut cluster = running_with(keys("/var", "old"));
    assert_eq!(cluster.push(&[("db", "two", keys("/var", "old"))]), "");
    let notes = cluster.push(&[("db", "three", keys("/srv", "new"))]);
    assert!(notes.contains("changes from /var to /srv") && notes.contains(r#"`label = "old"`"#), "{notes}");
}
