//! A VM whose volume is in Ceph. The first two hosts have access to it, and the third has none.

use super::*;
use crate::fencing::assignment::Intent;
use crate::fixture::delete_volume;
use crate::model::command::MembershipCommand;

fn in_ceph() -> Definition {
    Definition { disks: vec![volume("data", 100, VolumeKind::Rbd)], ..spec(64) }
}

fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1024), (2, 1024), (3, 4096)]);
    for node in [1, 2] {
        cluster.ok(session(node, 1, NodeFacts { has_ceph: true, ..facts(1024) }));
    }
    cluster.deploy("db", "one", in_ceph());
    cluster.refuses(place("db", 3, 1), "host.ceph");
    cluster.boot("db", 1, HealthStatus::Healthy);
    cluster
}

fn granted(cluster: &Cluster, node: u64) -> crate::fencing::assignment::VolumeInstance {
    let Intent::Run(mut run) = cluster.intent_on(node, "db") else { panic!("the VM does not run") };
    run.volumes.pop_first().unwrap().1
}

#[test]
fn vm_fails_over_with_the_same_image_and_uses_no_disk() {
    let mut cluster = cluster();
    let before = granted(&cluster, 1);
    assert!(before.rbd.as_ref().is_some_and(|image| image.starts_with("default.db.data.1.")), "{before:?}");
    assert_eq!(cluster.state.usage(NodeId(1)).disk_mib, 0);
    assert_eq!(cluster.state.tenant_use()[vm("db").tenant()].disk_mib, 100);
    cluster.ok(lost(1));
    assert_eq!(scheduler::plan(&cluster.state, cluster.at).placements[0].node, NodeId(2));
    cluster.boot("db", 2, HealthStatus::Healthy);
    assert_eq!(granted(&cluster, 2), before);
}

#[test]
fn kind_of_a_volume_never_changes() {
    let local = Definition { disks: vec![volume("data", 100, VolumeKind::Local)], ..spec(64) };
    cluster().refuses(deploy(vec![definition("db", "two", local)]), "is in Ceph");
    super::cluster().refuses(deploy(vec![definition("db", "two", in_ceph())]), "is local");
}

#[test]
fn another_host_copies_and_deletes_the_volume_of_a_lost_one() {
    let mut cluster = cluster();
    cluster.stop_db();
    let mut deleting = cluster.clone();
    cluster.ok(crate::fixture::register(4, &[crate::model::Role::Server]));
    cluster.ok(Command::Membership(MembershipCommand::RemoveNode { node: NodeId(1) }));
    cluster.ok(snapshot("a"));
    assert_eq!(cluster.orders(2).operations[&vm("db")].rbd.len(), 1);

    deleting.ok(delete_volume("db:data"));
    assert!(assignments_of(&deleting.state, NodeId(1)).deleted_volumes.is_empty());
    deleting.ok(lost(1));
    deleting.ok(delete_volume("db:data"));
    let (_, (volume, instance)) = deleting.orders(2).deleted_rbd.pop_first().unwrap();
    let report = DataReport::RbdGone { volume, instance };
    deleting.ok(data_report(2, report));
    assert!(deleting.state.volumes.is_empty());
}

#[test]
fn restore_on_an_earlier_host_keeps_the_volume_in_ceph() {
    let mut cluster = cluster();
    let before = granted(&cluster, 1);
    cluster.take_snapshot("a");
    cluster.ok(restart("db"));
    cluster.halt("db");
    cluster.boot("db", 2, HealthStatus::Healthy);
    cluster.restore("a");
    assert_eq!((cluster.state.abandoned.len(), cluster.snapshots().len()), (0, 2));
    assert_eq!(cluster.state.volumes[&vm("db")].values().next().unwrap().rbd, before.rbd);
}
