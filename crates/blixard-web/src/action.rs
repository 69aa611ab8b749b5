//! The changes that the dashboard can make. Each is one API call, and has an equivalent command.

use blixard_api::v1::{
    self, Admission, CancelTaskRequest, ControlDeploymentRequest, DeployEvent, Desired, MoveVmRequest,
    MoveVolumesRequest, RestartVmRequest, RollbackRequest, RollbackVmRequest, RunTaskRequest,
    SetAdmissionRequest, SetDesiredRequest, deploy_event,
};
use blixard_model::{GitopsName, NodeName, SnapshotName, VmId};
use serde::Deserialize;
use tonic::{Response, Status, Streaming};

use crate::Api;

#[derive(Debug)]
pub(crate) enum Action {
    Start(VmId),
    Stop(VmId),
    Restart(VmId),
    Move(VmId),
    RollBackVm(VmId, u64),
    RunTask(VmId),
    CancelTask(VmId),
    Cordon(NodeName),
    Uncordon(NodeName),
    Drain(NodeName),
    MoveVolumes(NodeName),
    Promote(u64),
    Pause(u64),
    Resume(u64),
    Abort(u64),
    RollBackTo(u64),
    /// Undoes the latest deployment of this one's flake.
    Undo(u64),
    Snapshot(VmId),
    RestoreSnapshot(VmId, SnapshotName),
    BackUp(VmId),
    Verify(VmId, String),
    RestoreBackup(VmId, String),
    Sync(GitopsName),
    ResumeGitops(GitopsName),
}

/// The facts of a preview that the confirmation carries in its address.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Shown {
    pub(crate) from: Option<u64>,
    pub(crate) newest: Option<u64>,
    /// The target of a move.
    pub(crate) node: Option<NodeName>,
    /// When the snapshot of a restore was taken.
    pub(crate) taken: Option<u64>,
    /// Whether an abort is the first one.
    #[serde(default)]
    pub(crate) first: bool,
}

impl Shown {
    pub(crate) fn query(&self) -> String {
        match (self.from.zip(self.newest), &self.node) {
            (Some((from, newest)), _) => format!("?from={from}&newest={newest}"),
            (None, Some(node)) => format!("?node={node}"),
            (None, None) if self.first => "?first=true".to_owned(),
            (None, None) => self.taken.map_or_default(|taken| format!("?taken={taken}")),
        }
    }
}

impl Action {
    /// Parses the part of a path after `actions/`. Names are validated, so the command needs no quoting.
    pub(crate) fn parse(path: &str) -> Option<Self> {
        // The API takes 0 for "the current deployment".
        let number = |text: &str| text.parse().ok().filter(|&number| number > 0);
        let (verb, subject) = path.split_once('/')?;
        Some(match verb {
            "start" => Self::Start(subject.parse().ok()?),
            "stop" => Self::Stop(subject.parse().ok()?),
            "restart" => Self::Restart(subject.parse().ok()?),
            "move" => Self::Move(subject.parse().ok()?),
            "move-volumes" => Self::MoveVolumes(subject.parse().ok()?),
            "rollback-vm" => {
                let (vm, generation) = subject.rsplit_once('/')?;
                Self::RollBackVm(vm.parse().ok()?, number(generation)?)
            }
            "run" => Self::RunTask(subject.parse().ok()?),
            "cancel" => Self::CancelTask(subject.parse().ok()?),
            "cordon" => Self::Cordon(subject.parse().ok()?),
            "uncordon" => Self::Uncordon(subject.parse().ok()?),
            "drain" => Self::Drain(subject.parse().ok()?),
            "promote" => Self::Promote(number(subject)?),
            "pause" => Self::Pause(number(subject)?),
            "resume" => Self::Resume(number(subject)?),
            "abort" => Self::Abort(number(subject)?),
            "rollback" => Self::RollBackTo(number(subject)?),
            "undo" => Self::Undo(number(subject)?),
            "snapshot" => Self::Snapshot(subject.parse().ok()?),
            "restore-snapshot" => {
                let (vm, name) = subject.rsplit_once('/')?;
                Self::RestoreSnapshot(vm.parse().ok()?, name.parse().ok()?)
            }
            "backup" => Self::BackUp(subject.parse().ok()?),
            "verify" | "restore-backup" => {
                let (vm, id) = subject.rsplit_once('/').filter(|(_, id)| {
                    (8..=64).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_hexdigit())
                })?;
                let action = if verb == "verify" { Self::Verify } else { Self::RestoreBackup };
                action(vm.parse().ok()?, id.to_owned())
            }
            "sync" => Self::Sync(subject.parse().ok()?),
            "resume-gitops" => Self::ResumeGitops(subject.parse().ok()?),
            _ => return None,
        })
    }

    pub(crate) fn command(&self) -> String {
        match self {
            Self::Start(vm) => format!("blixard vm start {vm}"),
            Self::Stop(vm) => format!("blixard vm stop {vm}"),
            Self::Restart(vm) => format!("blixard vm restart {vm}"),
            Self::Move(vm) => format!("blixard vm move {vm}"),
            Self::MoveVolumes(node) => format!("blixard node drain {node} --move-volumes"),
            Self::RollBackVm(vm, generation) => format!("blixard vm rollback {vm} {generation}"),
            Self::RunTask(vm) => format!("blixard task run {vm}"),
            Self::CancelTask(vm) => format!("blixard task cancel {vm}"),
            Self::Cordon(node) => format!("blixard node cordon {node}"),
            Self::Uncordon(node) => format!("blixard node uncordon {node}"),
            Self::Drain(node) => format!("blixard node drain {node}"),
            Self::Promote(number) => format!("blixard deployment promote {number}"),
            Self::Pause(number) => format!("blixard deployment pause {number}"),
            Self::Resume(number) => format!("blixard deployment resume {number}"),
            Self::Abort(number) => format!("blixard deployment abort {number}"),
            Self::RollBackTo(number) => format!("blixard rollback --to {number}"),
            Self::Undo(_) => "blixard rollback".to_owned(),
            Self::Snapshot(vm) => format!("blixard snapshot create {vm}"),
            Self::RestoreSnapshot(vm, name) => format!("blixard snapshot restore {vm} {name} --confirm"),
            Self::BackUp(vm) => format!("blixard backup create {vm}"),
            Self::Verify(vm, id) => format!("blixard backup verify {vm} {id:.8}"),
            Self::RestoreBackup(vm, id) => format!("blixard backup restore {vm} {id:.8} --confirm"),
            Self::Sync(name) => format!("blixard gitops sync {name}"),
            Self::ResumeGitops(name) => format!("blixard gitops resume {name}"),
        }
    }

    /// The method that [`Self::run`] calls, and the VM that it acts on.
    pub(crate) const fn call(&self) -> (&'static str, Option<&VmId>) {
        match self {
            Self::Start(vm) | Self::Stop(vm) => ("VmService/SetDesired", Some(vm)),
            Self::Restart(vm) => ("VmService/Restart", Some(vm)),
            Self::Move(vm) => ("OperationService/Move", Some(vm)),
            Self::RollBackVm(vm, _) => ("DeploymentService/RollbackVm", Some(vm)),
            Self::RunTask(vm) => ("TaskService/Run", Some(vm)),
            Self::CancelTask(vm) => ("TaskService/Cancel", Some(vm)),
            Self::Snapshot(vm) => ("SnapshotService/Create", Some(vm)),
            Self::RestoreSnapshot(vm, _) => ("SnapshotService/Restore", Some(vm)),
            Self::BackUp(vm) => ("VolumeBackupService/Create", Some(vm)),
            Self::Verify(vm, _) => ("VolumeBackupService/Verify", Some(vm)),
            Self::RestoreBackup(vm, _) => ("VolumeBackupService/Restore", Some(vm)),
            Self::Cordon(_) | Self::Uncordon(_) | Self::Drain(_) => ("ClusterService/SetAdmission", None),
            Self::MoveVolumes(_) => ("OperationService/MoveVolumes", None),
            Self::Promote(_) => ("DeploymentService/Promote", None),
            Self::Pause(_) => ("DeploymentService/Pause", None),
            Self::Resume(_) => ("DeploymentService/Resume", None),
            Self::Abort(_) => ("DeploymentService/Abort", None),
            Self::RollBackTo(_) | Self::Undo(_) => ("DeploymentService/Rollback", None),
            Self::Sync(_) => ("GitopsService/Sync", None),
            Self::ResumeGitops(_) => ("GitopsService/Resume", None),
        }
    }

    pub(crate) fn rollback(&self, shown: Option<v1::ShownRollback>) -> RollbackRequest {
        match *self {
            Self::RollBackTo(number) => RollbackRequest { to: Some(number), shown, ..Default::default() },
            Self::Undo(number) => RollbackRequest { of: Some(number), shown, ..Default::default() },
            _ => RollbackRequest::default(),
        }
    }

    /// Starts the change without waiting for its end. Returns the page that shows its progress.
    pub(crate) async fn run(&self, api: &Api, shown: &Shown) -> Result<String, Status> {
        let desire = |vm: &VmId, desired: Desired| SetDesiredRequest {
            vm: vm.to_string(),
            desired: desired.into(),
            ..Default::default()
        };
        let admit = |node: &NodeName, admission: Admission| SetAdmissionRequest {
            node: node.to_string(),
            admission: admission.into(),
            max_parallel: (admission == Admission::Draining).into(),
            ..Default::default()
        };
        let control = |&number: &u64| ControlDeploymentRequest {
            number,
            only_first_abort: shown.first,
            ..Default::default()
        };
        match self {
            Self::Start(vm) => drop(api.vms().set_desired(desire(vm, Desired::Running)).await?),
            Self::Stop(vm) => drop(api.vms().set_desired(desire(vm, Desired::Stopped)).await?),
            Self::Restart(vm) => {
                api.vms().restart(RestartVmRequest { vm: vm.to_string(), ..Default::default() }).await?;
            }
            Self::Move(vm) => {
                let node = shown.node.as_ref().map_or_default(ToString::to_string);
                let request = MoveVmRequest { vm: vm.to_string(), node, ..Default::default() };
                api.operations().r#move(request).await?;
            }
            Self::MoveVolumes(node) => drop(api.operations().move_volumes(volume_moves(node)).await?),
            Self::RunTask(vm) => {
                api.tasks().run(RunTaskRequest { vm: vm.to_string(), ..Default::default() }).await?;
            }
            Self::CancelTask(vm) => {
                api.tasks().cancel(CancelTaskRequest { vm: vm.to_string(), ..Default::default() }).await?;
            }
            Self::Cordon(node) => drop(api.cluster().set_admission(admit(node, Admission::Cordoned)).await?),
            Self::Uncordon(node) => drop(api.cluster().set_admission(admit(node, Admission::Open)).await?),
            Self::Drain(node) => drop(api.cluster().set_admission(admit(node, Admission::Draining)).await?),
            Self::Snapshot(vm) => {
                let request = v1::CreateSnapshotRequest { vm: vm.to_string(), ..Default::default() };
                api.snapshots().create(request).await?;
            }
            Self::BackUp(vm) => {
                let request = v1::CreateVolumeBackupRequest { vm: vm.to_string(), ..Default::default() };
                api.volume_backups().create(request).await?;
            }
            Self::Verify(vm, id) => {
                let source = Some(backups_of(vm));
                let request = v1::VerifyBackupRequest { source, id: id.clone(), ..Default::default() };
                api.volume_backups().verify(request).await?;
            }
            Self::RestoreSnapshot(vm, name) => {
                drop(api.snapshots().restore(snapshot_restore(vm, name, shown)).await?);
            }
            Self::RestoreBackup(vm, id) => drop(restore_backup(api, vm, id, false).await?),
            Self::Sync(name) => {
                let request = v1::SyncGitopsRequest { name: name.to_string(), ..Default::default() };
                api.gitops().sync(request).await?;
            }
            Self::ResumeGitops(name) => {
                let request = v1::ControlGitopsRequest { name: name.to_string(), ..Default::default() };
                api.gitops().resume(request).await?;
            }
            Self::Promote(number) => drop(api.deployments().promote(control(number)).await?),
            Self::Pause(number) => drop(api.deployments().pause(control(number)).await?),
            Self::Resume(number) => drop(api.deployments().resume(control(number)).await?),
            Self::Abort(number) => drop(api.deployments().abort(control(number)).await?),
            Self::RollBackVm(vm, generation) => {
                let generation = Some(*generation);
                let request = RollbackVmRequest { vm: vm.to_string(), generation, ..Default::default() };
                return page_of_rollback(api.deployments().rollback_vm(request).await?).await;
            }
            Self::RollBackTo(_) | Self::Undo(_) => {
                let shown =
                    shown.from.zip(shown.newest).map(|(from, newest)| v1::ShownRollback { from, newest });
                return page_of_rollback(api.deployments().rollback(self.rollback(shown)).await?).await;
            }
        }
        Ok(self.subject_page())
    }

    pub(crate) fn subject_page(&self) -> String {
        match self {
            Self::Start(vm)
            | Self::Stop(vm)
            | Self::Restart(vm)
            | Self::Move(vm)
            | Self::RollBackVm(vm, _) => {
                format!("vms/{vm}")
            }
            Self::Snapshot(vm)
            | Self::RestoreSnapshot(vm, _)
            | Self::BackUp(vm)
            | Self::Verify(vm, _)
            | Self::RestoreBackup(vm, _) => format!("vms/{vm}/data"),
            Self::Sync(_) | Self::ResumeGitops(_) => "gitops".to_owned(),
            Self::RunTask(vm) | Self::CancelTask(vm) => format!("vms/{vm}/runs"),
            Self::Cordon(node) | Self::Uncordon(node) | Self::Drain(node) | Self::MoveVolumes(node) => {
                format!("nodes/{node}")
            }
            Self::Promote(number)
            | Self::Pause(number)
            | Self::Resume(number)
            | Self::Abort(number)
            | Self::Undo(number)
            | Self::RollBackTo(number) => format!("deployments/{number}"),
        }
    }
}

pub(crate) fn backups_of(vm: &impl ToString) -> v1::BackupSource {
    v1::BackupSource { vm: vm.to_string(), ..Default::default() }
}

pub(crate) fn volume_moves(node: &NodeName) -> MoveVolumesRequest {
    MoveVolumesRequest { node: node.to_string(), max_parallel: 1, ..Default::default() }
}

pub(crate) fn snapshot_restore(vm: &VmId, name: &SnapshotName, shown: &Shown) -> v1::RestoreSnapshotRequest {
    let source = Some(v1::restore_snapshot_request::Source::Snapshot(name.to_string()));
    v1::RestoreSnapshotRequest {
        vm: vm.to_string(),
        source,
        shown_taken_at_ms: shown.taken,
        ..Default::default()
    }
}

pub(crate) async fn restore_backup(
    api: &Api,
    vm: &VmId,
    id: &str,
    dry_run: bool,
) -> Result<Response<v1::Restore>, Status> {
    let source = Some(backups_of(vm));
    let request = v1::RestoreBackupRequest { source, id: id.to_owned(), dry_run, ..Default::default() };
    api.volume_backups().restore(request).await
}

async fn page_of_rollback(events: Response<Streaming<DeployEvent>>) -> Result<String, Status> {
    let mut events = events.into_inner();
    while let Some(DeployEvent { event }) = events.message().await? {
        if let Some(deploy_event::Event::Accepted(accepted)) = event {
            return Ok(format!("deployments/{}", accepted.number));
        }
    }
    Err(Status::unavailable("the rollback was not confirmed; check the list of deployments"))
}
