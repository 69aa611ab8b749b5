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
    vec![
        case("OperationService/List", Viewer, List, &()),
        case("OperationService/Get", Viewer, Object, &v1::GetOperationRequest { id: 1, wait_ms: 0 }),
        case(
            "OperationService/Cancel",
            Operator,
            Object,
            &v1::CancelOperationRequest { id: 1, ..Default::default() },
        )
        .failing(FailedPrecondition),
        case(
            "OperationService/Move",
            Operator,
            Object,
            &v1::MoveVmRequest { vm: vm(), node: missing(), ..Default::default() },
        )
        .failing(NotFound),
        case(
            "OperationService/MoveVolumes",
            Level::Admin,
            Cluster,
            &v1::MoveVolumesRequest { node: missing(), ..Default::default() },
        )
        .failing(NotFound),
        case("SnapshotService/List", Viewer, List, &()),
        case(
            "SnapshotService/List",
            Viewer,
            FilteredList,
            &v1::ListSnapshotsRequest { vm: vm(), stale: true },
        ),
        case(
            "SnapshotService/Create",
            Operator,
            Object,
            &v1::CreateSnapshotRequest { vm: vm(), name: first(), ..Default::default() },
        )
        .failing(AlreadyExists),
        case(
            "SnapshotService/Delete",
            Deployer,
            Object,
            &v1::DeleteSnapshotRequest { vm: vm(), name: missing(), ..Default::default() },
        )
        .failing(NotFound),
        case("SnapshotService/Restore", Deployer, Object, &restore),
        case(
            "VolumeService/Export",
            Deployer,
            Object,
            &v1::ExportVolumeRequest { volume: VOLUME.to_owned(), snapshot: missing(), ..Default::default() },
        )
        .failing(NotFound),
        case("VolumeBackupService/Status", Viewer, Cluster, &()),
        no_repository(case("VolumeBackupService/List", Viewer, Object, &source)),
        no_repository(case(
            "VolumeBackupService/Create",
            Operator,
            Object,
            &v1::CreateVolumeBackupRequest { vm: vm(), ..Default::default() },
        )),
        no_repository(case(
            "VolumeBackupService/Verify",
            Operator,
            Object,
            &v1::VerifyBackupRequest { source: Some(source.clone()), ..Default::default() },
        )),
        no_repository(case(
            "VolumeBackupService/Restore",
            Deployer,
            Object,
            &v1::RestoreBackupRequest { source: Some(source), ..Default::default() },
        )),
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
    vec![
        case("VolumeService/Choose", Deployer, Object, &choose).failing(FailedPrecondition),
        case("VolumeBackupService/Check", Operator, Object, &source).failing(FailedPrecondition),
        case(
            "VolumeService/Copy",
            Deployer,
            Object,
            &v1::CopyVolumesRequest { vm: vm(), from_vm: vm(), ..Default::default() },
        )
        .failing(FailedPrecondition),
        case(
            "VolumeFileService/Read",
            Deployer,
            Object,
            &v1::ReadFilesRequest {
                source: Some(source.clone()),
                path: "/".to_owned(),
                ..Default::default()
            },
        )
        .failing(FailedPrecondition),
        case("VolumeBackupService/Pin", Operator, Object, &change).failing(FailedPrecondition),
        case("VolumeBackupService/Unpin", Deployer, Object, &change).failing(FailedPrecondition),
        case("VolumeBackupService/Delete", Deployer, Object, &change).failing(FailedPrecondition),
    ]
}
