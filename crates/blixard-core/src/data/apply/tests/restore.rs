//! Restores of snapshots and backups.

use blixard_model::Epoch;

use super::*;
use crate::data::state::{Image, StoredBackup};
use crate::fixture::forget_volumes;
use crate::model::command::Download;
use crate::time::UnixMillis;

pub(super) fn request(name: &str) -> Command {
    begin(OperationRequest::RestoreSnapshot { name: name.parse().unwrap(), generation: None })
}

pub(super) fn download(node: u64, image: &str) -> Download {
    let repository = "offsite".parse().unwrap();
    let id = "0123abcd".to_owned();
    let data = Image { image: image.to_owned(), size_mib: 50, instance: Epoch(0) };
    let backup =
        StoredBackup { identities: [].into(), repository, id, taken: UnixMillis(0), vm: vm("other") };
    Download { backup, volumes: [("data".parse().unwrap(), data)].into(), node: NodeId(node) }
}

/// Restores both volumes of `db`. `image` is the file of the first.
pub(super) fn whole_backup(node: u64, image: &str, log_mib: u64) -> Command {
    let mut whole = download(node, image);
    let log = Image { image: "log.img".to_owned(), size_mib: log_mib, instance: Epoch(0) };
    whole.volumes.insert("log".parse().unwrap(), log);
    begin(OperationRequest::RestoreBackup(whole))
}

impl Cluster {
    pub(super) fn restore(&mut self, name: &str) {
        self.ok(request(name));
        self.finish(OperationPhase::Copying);
        self.halt("db");
        self.finish(OperationPhase::Installing);
    }
}

/// Operation 2 installs the snapshot `a`, and keeps `before-restore-2`.
fn committed() -> Cluster {
    let mut cluster = cluster();
    cluster.take_snapshot("a");
    cluster.ok(request("a"));
    cluster.finish(OperationPhase::Copying);
    cluster.halt("db");
    cluster
}

#[test]
fn restore_stops_the_vm_last_and_keeps_the_replaced_images() {
    let mut cluster = cluster();
    cluster.take_snapshot("a");
    let mut larger = database();
    larger.disks[0].size_mib = 200;
    cluster.deploy("db", "one", larger);
    cluster.ok(request("a"));
    assert!(cluster.vm("db").should_keep_placement());
    let delete = DataCommand::DeleteSnapshot { vm: vm("db"), name: "a".parse().unwrap() };
    cluster.refuses(Command::Data(delete), "in use");
    cluster.finish(OperationPhase::Copying);
    // A stop and a start would otherwise withdraw the restart.
    cluster.ok(desired("db", Desired::Stopped));
    cluster.ok(desired("db", Desired::Running));
    assert!(!cluster.vm("db").should_keep_placement());
    cluster.halt("db");
    assert_eq!(cluster.operation().volumes[&"data".parse().unwrap()].size_mib, 200);
    cluster.ok(cluster.phase_report(PhaseStatus::Failed("the disk is read-only".into())));
    cluster.ok(lost(1));
    assert_eq!(cluster.waiting("db").unwrap(), "waiting for restore 2");
    cluster.finish(OperationPhase::Installing);
    assert_eq!(cluster.result(), OperationResult::Succeeded);
    assert_eq!(cluster.snapshots(), ["a", "before-restore-2"]);
}

#[test]
fn abandoning_the_volumes_ends_a_committed_restore() {
    let mut cluster = committed();
    cluster.ok(forget_volumes("db", None));
    assert_eq!(
        cluster.result().reason(),
        Some(
            "a volume was deleted or abandoned; snapshot before-restore-2 lacks the images that were not replaced yet"
        )
    );
}

#[test]
fn missing_images_are_not_recorded_as_kept() {
    let mut cluster = committed();
    let missing = cluster.operation().volumes.keys().cloned().collect();
    cluster.ok(cluster.phase_report(PhaseStatus::Done(PhaseResult { missing, ..PhaseResult::default() })));
    assert_eq!(cluster.snapshots(), ["a"]);
}

#[test]
fn restore_on_another_host_abandons_the_old_volumes() {
    let mut cluster = cluster();
    cluster.add_repository();
    cluster.refuses(begin(OperationRequest::RestoreBackup(download(2, "../x"))), "invalid");
    let partial = begin(OperationRequest::RestoreBackup(download(2, "other.img")));
    cluster.refuses(partial, "lacks volume default/db:log");
    cluster.ok(whole_backup(2, "other.img", 1));
    cluster.finish(OperationPhase::Copying);
    cluster.halt("db");
    cluster.finish(OperationPhase::Installing);
    let record = &cluster.state.volumes[&vm("db")][&"data".parse().unwrap()];
    assert_eq!((record.node.0, record.instance.0, record.size_mib, &*record.image), (2, 2, 100, "data.img"));
    assert_eq!(cluster.state.abandoned[&vm("db")].len(), 2);
    cluster.refuses(place("db", 1, 3), "is on node 2");
    cluster.boot("db", 2, HealthStatus::Healthy);
}

#[test]
fn vm_that_is_deployed_during_its_restore_waits_for_the_data() {
    let mut cluster = Cluster::with_hosts(&[(1, 1024), (2, 1024)]);
    cluster.add_repository();
    cluster.ok(begin(OperationRequest::RestoreBackup(download(2, "data.img"))));
    cluster.deploy("db", "one", database());
    assert_eq!(cluster.waiting("db").unwrap(), "waiting for restore 1");
    cluster.copy_and_install();
    assert_eq!(scheduler::plan(&cluster.state, cluster.at).placements[0].node, NodeId(2));
}
