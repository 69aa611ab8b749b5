//! Volumes, and VMs that are deleted with their files.

use blixard_api::v1::{self, VmStatus, VolumeState};
use blixard_convert::{vm_view, volume_view};
use blixard_core::model::{Desired, HealthStatus, NodeFacts, VmReport};
use blixard_model::Definition;
use blixard_model::definition::VolumeKind;

use crate::fixture::{
    Cluster, delete_volume, desired, discard, facts, lost, place, report, running, session, spec, vm, volume,
};

/// A cluster in which `db` and its volume `data` have been placed on `n1`.
fn placed() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.ok(session(1, 1, NodeFacts { disk_mib: Some(1000), ..facts(1000) }));
    cluster.deploy(
        "db",
        "a",
        Definition { disks: vec![volume("data", 100, VolumeKind::Local)], ..spec(100) },
    );
    cluster.ok(place("db", 1, 1));
    cluster
}

fn run_and_stop(cluster: &mut Cluster) {
    cluster.ok(report(1, "db", 1, running(1, HealthStatus::Healthy)));
    cluster.ok(desired("db", Desired::Stopped));
    cluster.ok(report(1, "db", 1, VmReport::Stopped));
}

fn data(cluster: &Cluster) -> v1::Volume {
    let volume = cluster.state.volumes_of(&vm("db")).next().unwrap().1.clone();
    volume_view(&cluster.state, &"db:data".parse().unwrap(), &volume)
}

#[test]
fn volume_shows_whether_it_exists_and_is_needed() {
    let mut cluster = placed();
    let usage = |volume: v1::Volume| (volume.state(), volume.wanted, volume.in_use);
    assert_eq!((data(&cluster).node.as_str(), data(&cluster).size_mib), ("n1", 100));
    assert_eq!(usage(data(&cluster)), (VolumeState::Promised, true, true));
    run_and_stop(&mut cluster);
    assert_eq!(usage(data(&cluster)), (VolumeState::Made, true, false));
    cluster.deploy("db", "b", spec(100));
    assert_eq!(usage(data(&cluster)), (VolumeState::Made, false, false));
    cluster.ok(delete_volume("db:data"));
    assert_eq!(data(&cluster).state(), VolumeState::Deleting);
}

#[test]
fn deletion_on_a_lost_host_says_how_to_stop_waiting() {
    let mut cluster = placed();
    run_and_stop(&mut cluster);
    cluster.ok(discard("db"));
    let view = |cluster: &Cluster| vm_view(&cluster.state, &vm("db"), cluster.vm("db"), None, None);
    assert_eq!(view(&cluster).status(), VmStatus::Deleting);
    assert_eq!(view(&cluster).reason, "waiting for n1 to delete the VM's files");
    assert!(!data(&cluster).host_lost);
    cluster.ok(lost(1));
    let reason = view(&cluster).reason;
    assert!(reason.contains("run `blixard vm delete default/db` without `--volumes`"), "{reason}");
    assert!(data(&cluster).host_lost);
}
