//! The volumes whose size changes without a deployment.

use blixard_model::definition::RunnerFacts;

use super::*;
use crate::fencing::assignment::Intent;
use crate::ports::meter::{Inodes, VolumeReading};

fn with_growing_volume() -> Cluster {
    let runner = RunnerFacts { growing_volume: "data".parse().ok(), ..RunnerFacts::default() };
    booted(&[(1, 1024)], Definition { runner, ..database() })
}

fn filling(size_mib: u64) -> Command {
    data_report(1, DataReport::Filling { vm: vm("db"), size_mib })
}

fn ordered_mib(cluster: &Cluster) -> u64 {
    cluster.orders(1).growing[&vm("db")].size_mib
}

#[test]
fn filling_volume_doubles_once_without_a_generation() {
    let mut cluster = with_growing_volume();
    cluster.ok(filling(100));
    cluster.refuses(filling(100), "outdated");
    assert_eq!((ordered_mib(&cluster), cluster.vm("db").target.0), (200, 1));
    assert_matches!(cluster.intent_on(1, "db"), Intent::Run(run) if run.spec.disks[0].size_mib == 200);
}

#[test]
fn growth_ends_at_the_quota_or_the_room_of_the_host() {
    let small_host = session(1, 1, NodeFacts { disk_mib: Some(170), ..facts(1024) });
    for limit in [policy(r#"{"tenants":{"default":{"quota":{"diskMib":170}}}}"#), small_host] {
        let mut cluster = with_growing_volume();
        cluster.ok(limit);
        cluster.ok(filling(100));
        cluster.refuses(filling(150), "outdated");
        assert_eq!(ordered_mib(&cluster), 150);
    }
}

#[test]
fn volume_does_not_grow_during_a_copy_or_with_a_fixed_size() {
    cluster().refuses(filling(100), "outdated");
    let mut cluster = with_growing_volume();
    cluster.ok(snapshot("a"));
    cluster.refuses(filling(100), "outdated");
}

#[test]
fn space_and_inodes_count_once_the_file_system_has_grown() {
    let reading = |used: u64, inodes| VolumeReading {
        used_bytes: used << 20,
        available_bytes: (90 - used) << 20,
        inodes: Inodes::of(inodes, 100),
    };
    let readings = [reading(70, 50), reading(75, 50), reading(10, 19)];
    assert_eq!(readings.map(|reading| reading.outgrows(100)), [false, true, true]);
    assert_eq!(readings.map(|reading| reading.outgrows(200)), [false; 3]);
}

#[test]
fn measured_share_counts_against_the_quota_also_after_a_restore() {
    let mut cluster = cluster();
    cluster.take_snapshot("a");
    let record = cluster.state.volumes.get_mut(&vm("db")).unwrap().values_mut().next().unwrap();
    record.measured_mib = Some(1000);
    let before = cluster.state.disk_use_mib(vm("db").tenant());
    cluster.restore("a");
    assert_eq!((before, cluster.state.disk_use_mib(vm("db").tenant())), (1140, 1260));
}
