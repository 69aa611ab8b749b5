//! The cases for snapshots, backups of volumes and their operations.

use blixard_api::v1;
use tonic::Code;

use super::{Case, Level, Objects, Scope, VM, VOLUME, case};

/// Operation 1 has created the snapshot `first` of [`VM`]. The tenant has no repository.
pub(super) fn cases(objects: &Objects) -> Vec<Case> {
    use Code::{AlreadyExists, FailedPrecondition, NotFound};
    use Level::{Deployer, Operator, Viewer};
    use Scope::{Cluster, FilteredList, List, Object};
    let (vm, first, missing) = (|| VM.to_owned(), || "first".to_owned(), || "missing".to_owned());
    let source = v1::BackupSource { vm: vm(), ..Default::default() };
    let snapshot = Some(v1::restore_snapshot_request::Source::Snapshot(first()));
    let restore =
        v1::RestoreSnapshotRequest { vm: vm(), source: snapshot, dry_run: true, ..Default::default() };
    let rehearse =
        v1::DeployRequest { source: Some(objects.flake.clone()), take_over: true, ..Default::default() };
    let no_repository = |case: Case| case.failing(FailedPrecondition);
    let cancel_operation = v1::CancelOperationRequest { id: 1, ..Default::default() };
    let move_vm = v1::MoveVmRequest { vm: vm(), node: missing(), ..Default::default() };
    let move_volumes = v1::MoveVolumesRequest { node: missing(), ..Default::default() };
    let list_snapshots = v1::ListSnapshotsRequest { vm: vm(), stale: true };
    let create_snapshot = v1::CreateSnapshotRequest { vm: vm(), name: first(), ..Default::default() };
    let delete_snapshot = v1::DeleteSnapshotRequest { vm: vm(), name: missing(), ..Default::default() };
    let export_volume =
        v1::ExportVolumeRequest { volume: VOLUME.to_owned(), snapshot: missing(), ..Default::default() };
    let create_volume_backup = v1::CreateVolumeBackupRequest { vm: vm(), ..Default::default() };
    let verify_backup = v1::VerifyBackupRequest { source: Some(source.clone()), ..Default::default() };
    let restore_backup = v1::RestoreBackupRequest { source: Some(source.clone()), ..Default::default() };
    vec![
        case("OperationService/List", Viewer, List, &()),
        case("OperationService/Get", Viewer, Object, &v1::GetOperationRequest { id: 1, wait_ms: 0 }),
        case("OperationService/Cancel", Operator, Object, &cancel_operation).failing(FailedPrecondition),
        case("OperationService/Move", Operator, Object, &move_vm).failing(NotFound),
        case("OperationService/MoveVolumes", Level::Admin, Cluster, &move_volumes).failing(NotFound),
        case("SnapshotService/List", Viewer, List, &()),
        case("SnapshotService/List", Viewer, FilteredList, &list_snapshots),
        case("SnapshotService/Create", Operator, Object, &create_snapshot).failing(AlreadyExists),
        case("SnapshotService/Delete", Deployer, Object, &delete_snapshot).failing(NotFound),
        case("SnapshotService/Restore", Deployer, Object, &restore),
        case("VolumeService/Export", Deployer, Object, &export_volume).failing(NotFound),
        case("VolumeBackupService/Status", Viewer, Cluster, &()),
        no_repository(case("VolumeBackupService/List", Viewer, Object, &source)),
        no_repository(case("VolumeBackupService/Create", Operator, Object, &create_volume_backup)),
        no_repository(case("VolumeBackupService/Verify", Operator, Object, &verify_backup)),
        no_repository(case("VolumeBackupService/Restore", Deployer, Object, &restore_backup)),
        case("DeployService/Rehearse", Deployer, Object, &rehearse),
    ]
    .into_iter()
    .chain(identity_cases())
    .collect()
}

fn identity_cases() -> Vec<Case> {
    use Code::FailedPrecondition;
    use Level::{Deployer, Operator};
    use Scope::Object;
    let vm = || VM.to_owned();
    let source = v1::BackupSource { vm: vm(), ..Default::default() };
    let change =
        v1::ChangeBackupRequest { source: Some(source.clone()), id: "0123abcd".to_owned(), dry_run: true };
    let choice = Some(v1::choose_data_request::Choice::Current(true));
    let choose = v1::ChooseDataRequest { vm: vm(), choice, ..Default::default() };
    let copy_volumes = v1::CopyVolumesRequest { vm: vm(), from_vm: vm(), ..Default::default() };
    let read_files =
        v1::ReadFilesRequest { source: Some(source.clone()), path: "/".to_owned(), ..Default::default() };
    vec![
        case("VolumeService/Choose", Deployer, Object, &choose).failing(FailedPrecondition),
        case("VolumeBackupService/Check", Operator, Object, &source).failing(FailedPrecondition),
        case("VolumeService/Copy", Deployer, Object, &copy_volumes).failing(FailedPrecondition),
        case("VolumeFileService/Read", Deployer, Object, &read_files).failing(FailedPrecondition),
        case("VolumeBackupService/Pin", Operator, Object, &change).failing(FailedPrecondition),
        case("VolumeBackupService/Unpin", Deployer, Object, &change).failing(FailedPrecondition),
        case("VolumeBackupService/Delete", Deployer, Object, &change).failing(FailedPrecondition),
    ]
}
