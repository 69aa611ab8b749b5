//! Abandoned volumes belong to no VM, but use disk space until they are deleted.

use std::assert_matches;

use blixard_model::definition::{Definition, VolumeKind};
use blixard_model::{Epoch, NodeId};

use crate::apply::tests::no_room_on_n1;
use crate::fencing::assignment::assignments_of;
use crate::fixture::{
    Cluster, back, delete_volume, discard, facts, forget_volumes, lost, place, register, report, running,
    session, spec, vm, volume, volume_gone,
};
use crate::model::command::{Command, MembershipCommand, Outcome, VolumeCommand};
use crate::model::rejection::{Rejection, VolumeRejection};
use crate::model::{HealthStatus, NodeFacts, Resource, Role, Shortage, VmReport};
use crate::scheduler::plan;

fn with_disk(size_mib: u64) -> Definition {
    Definition { disks: vec![volume("data", size_mib, VolumeKind::Local)], ..spec(100) }
}

/// Two hosts with 100 MiB of disk each. `db` had a 60 MiB volume on the first, which was lost, and has a new one on the
/// second.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    for node in [1, 2] {
        cluster.ok(session(node, 1, NodeFacts { disk_mib: Some(100), ..facts(1000) }));
    }
    cluster.deploy_running("db", 1, with_disk(60));
    cluster.ok(lost(1));
    cluster.ok(forget_volumes("db", None));
    cluster.ok(place("db", 2, 2));
    cluster.ok(report(2, "db", 2, running(1, HealthStatus::Healthy)));
    cluster
}

fn delete_instance(instance: u64) -> Command {
    let volume = "db:data".parse().unwrap();
    Command::Volume(VolumeCommand::Delete { volume, instance: Some(Epoch(instance)) })
}

fn used(cluster: &Cluster, node: u64) -> u64 {
    cluster.state.usage(NodeId(node)).disk_mib
}

#[test]
fn abandoned_volume_uses_space_until_deleted() {
    let mut cluster = cluster();
    cluster.ok(back(1));
    cluster.deploy("other", "a", with_disk(60));
    let shortage = Shortage { resource: Resource::DiskMib, needed: 60, free: 40 };
    let full = Err(no_room_on_n1("other", shortage));
    assert_eq!(cluster.apply(place("other", 1, 1)), full);
    assert_eq!(plan(&cluster.state, cluster.at).placements, []);
    // The VM's current volume is in use. The abandoned one must be named by its instance.
    let in_use = cluster.apply(delete_volume("db:data"));
    assert_matches!(in_use, Err(Rejection::Volume(VolumeRejection::InUse { .. })));
    cluster.ok(delete_instance(1));
    assert_eq!(cluster.ok(delete_instance(1)), Outcome::Unchanged);
    let ordered = assignments_of(&cluster.state, NodeId(1)).deleted_volumes;
    assert_eq!(ordered, [(vm("db"), [("data".parse().unwrap(), Epoch(1))].into())].into());
    assert_eq!(assignments_of(&cluster.state, NodeId(2)).deleted_volumes, [].into());
    cluster.ok(volume_gone(1, "db", "data", 1));
    assert_eq!((used(&cluster, 1), used(&cluster, 2)), (0, 60));
    assert!(cluster.state.abandoned.is_empty());
    cluster.ok(place("other", 1, 1));
}

#[test]
fn deleting_by_name_reports_abandoned_instance() {
    let mut cluster = cluster();
    cluster.ok(discard("db"));
    cluster.ok(report(2, "db", 2, VmReport::Stopped));
    cluster.ok(report(2, "db", 2, VmReport::FilesGone));
    let id = "db:data".parse().unwrap();
    let abandoned = VolumeRejection::Abandoned { id, instance: Epoch(1) };
    assert_eq!(cluster.apply(delete_volume("db:data")), Err(abandoned.into()));
    // Deleting the VM with its files has already marked it for deletion.
    assert_eq!(cluster.ok(delete_instance(1)), Outcome::Unchanged);
    cluster.ok(volume_gone(1, "db", "data", 1));
    assert!(cluster.state.abandoned.is_empty());
}

#[test]
fn abandoned_volume_does_not_block_node_removal() {
    let mut cluster = cluster();
    cluster.ok(register(3, &[Role::Server]));
    let node = NodeId(1);
    cluster.ok(Command::Membership(MembershipCommand::RemoveNode { node }));
    assert_eq!(used(&cluster, 1), 60);
    cluster.ok(Command::Membership(MembershipCommand::ForgetNode { node }));
    assert!(cluster.state.abandoned.is_empty());
    assert_eq!(used(&cluster, 2), 60);
}
