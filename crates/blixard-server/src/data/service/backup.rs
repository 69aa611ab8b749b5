//! `VolumeBackupService`.

use blixard_api::hint::with_hint;
use blixard_api::v1::volume_backup_service_server::VolumeBackupService;
use blixard_api::v1::{
    self, BackupSource, BackupStatusRequest, BackupStatusResponse, CreateVolumeBackupRequest,
    ListVolumeBackupsResponse, RestoreBackupRequest, VerifyBackupRequest,
};
use blixard_convert::{backup_status_view, vm_id};
use blixard_core::access::state::TenantRole;
use blixard_core::data::backups::ListedBackup;
use blixard_core::data::state::StoredBackup;
use blixard_core::model::command::OperationRequest;
use blixard_core::ports::copies::BackupQuery;
use blixard_model::VmId;
use tonic::{Request, Response, Status};

use super::repository::{no_host, repository_of};
use super::{DataApi, refused};
use crate::data::leader::upkeep::UpkeepJob;
use crate::service::{Reply, parse_optional};

fn details_of(backup: v1::VolumeBackup) -> v1::BackupDetails {
    v1::BackupDetails {
        vm: backup.vm.clone(),
        cluster: backup.cluster.clone(),
        of_this_cluster: backup.of_this_cluster,
        data: backup.data.clone(),
        pinned: backup.pinned,
        last_copy: backup.last_copy,
        verified_at_ms: backup.verified_at_ms,
        new_id: String::new(),
        backup: Some(backup),
    }
}

impl DataApi {
    /// `change` returns `None` if the backup is as requested.
    async fn change(
        &self,
        request: Request<v1::ChangeBackupRequest>,
        (action, role): (&'static str, TenantRole),
        change: fn(&ListedBackup) -> Option<BackupQuery>,
    ) -> Reply<v1::BackupDetails> {
        let (request, caller) = self.server.called(request)?;
        let source = request.source.unwrap_or_default();
        let vm = vm_id(&source.vm)?;
        caller.audit_unless(request.dry_run);
        caller.require_on(&vm, role)?;
        if !StoredBackup::is_id(&request.id) {
            return Err(Status::invalid_argument("a backup's ID has 8 to 64 hexadecimal digits"));
        }
        caller.describe(action, &request.id);
        let mut reader = self.reader(&source, &vm).await?;
        let all = reader.list().await?;
        let found = reader.find(&all, &request.id)?;
        let mut details = details_of(reader.view(&all, found));
        if !request.dry_run
            && let Some(change) = change(found)
        {
            details.new_id = reader.change(found, &change).await?.unwrap_or_default();
        }
        Ok(Response::new(details))
    }

    /// The first request that may begin now. If there is none, the first one, whose rejection explains why.
    pub(super) fn choose_request(
        &self,
        vm: &VmId,
        requests: impl Iterator<Item = OperationRequest>,
    ) -> Result<OperationRequest, Status> {
        let state = &self.server.state;
        let chosen =
            state.read(|state| requests.min_by_key(|request| state.plan_operation(vm, request).is_err()));
        chosen.ok_or_else(|| no_host(vm))
    }
}

#[tonic::async_trait]
impl VolumeBackupService for DataApi {
    async fn status(&self, request: Request<BackupStatusRequest>) -> Reply<BackupStatusResponse> {
        let (request, caller) = self.server.called(request)?;
        self.server.linearize_unless(request.stale).await?;
        let now = self.server.clock.wall();
        Ok(Response::new(self.server.state.read(|state| {
            let vms = state.data.protected.keys().filter(|vm| caller.has_role_in(vm.tenant()));
            let redacted_view = |vm: &VmId| {
                let mut status = backup_status_view(state, Some(vm), now)?;
                if let Some(checks) = &mut status.checks {
                    checks.reason = caller.redact_reason(state, vm.tenant(), &checks.reason);
                }
                Some(status)
            };
            let cluster = if caller.grants().admin { backup_status_view(state, None, now) } else { None };
            BackupStatusResponse { vms: vms.filter_map(redacted_view).collect(), cluster }
        })))
    }

    async fn create(&self, request: Request<CreateVolumeBackupRequest>) -> Reply<v1::Operation> {
        let (request, caller) = self.server.called(request)?;
        if request.pin {
            caller.describe("backup create --pin", "");
        }
        let vm = vm_id(&request.vm)?;
        caller.require_on(&vm, TenantRole::Operator)?;
        self.server.linearize().await?;
        let repository = self.server.state.read(|state| repository_of(state, &vm, &request.repository))?;
        let backup = if request.pin {
            OperationRequest::PinnedBackup { repository, initializes: request.init }
        } else {
            OperationRequest::Backup { repository, initializes: request.init }
        };
        self.begin(&caller, &request.request_id, &vm, backup).await.map(Response::new)
    }

    async fn list(&self, request: Request<BackupSource>) -> Reply<ListVolumeBackupsResponse> {
        let (source, caller) = self.server.called(request)?;
        let vm = vm_id(&source.vm)?;
        caller.require_on(&vm, TenantRole::Viewer)?;
        let mut reader = self.reader(&source, &vm).await?;
        let all = reader.list().await?;
        let backups = all.iter().map(|backup| reader.view(&all, backup)).collect();
        Ok(Response::new(ListVolumeBackupsResponse {
            backups,
            repository: reader.name.to_string(),
            node: reader.node_name,
        }))
    }

    async fn pin(&self, request: Request<v1::ChangeBackupRequest>) -> Reply<v1::BackupDetails> {
        let pin = |backup: &ListedBackup| (!backup.is_pinned).then(|| BackupQuery::Pin(backup.id.clone()));
        self.change(request, ("backup pin", TenantRole::Operator), pin).await
    }

    async fn unpin(&self, request: Request<v1::ChangeBackupRequest>) -> Reply<v1::BackupDetails> {
        let unpin = |backup: &ListedBackup| backup.is_pinned.then(|| BackupQuery::Unpin(backup.id.clone()));
        self.change(request, ("backup unpin", TenantRole::Deployer), unpin).await
    }

    async fn delete(&self, request: Request<v1::ChangeBackupRequest>) -> Reply<v1::BackupDetails> {
        let delete = |backup: &ListedBackup| Some(BackupQuery::Delete(backup.id.clone()));
        self.change(request, ("backup delete", TenantRole::Deployer), delete).await
    }

    async fn check(&self, request: Request<BackupSource>) -> Reply<v1::RepositoryCheck> {
        let (source, caller) = self.server.called(request)?;
        let vm = vm_id(&source.vm)?;
        caller.require_on(&vm, TenantRole::Operator)?;
        let reader = self.reader(&source, &vm).await?;
        let now = self.server.clock.wall();
        let job = self.server.state.read(|state| {
            let repository = state.usable_repository(vm.tenant(), &reader.name).map_err(refused)?;
            Ok::<_, Status>(UpkeepJob::check(state, vm.tenant(), repository, reader.node, now))
        })?;
        let checked = job.run(&self.server, &*self.hosts).await;
        let error = checked.map_err(|error| reader.failed(&error))?.unwrap_or_default();
        let BackupQuery::Check { part, parts } = job.query else {
            return Err(Status::internal("the job is no check"));
        };
        Ok(Response::new(v1::RepositoryCheck { repository: reader.name.to_string(), part, parts, error }))
    }

    async fn verify(&self, request: Request<VerifyBackupRequest>) -> Reply<v1::Operation> {
        let (request, caller) = self.server.called(request)?;
        let source = request.source.unwrap_or_default();
        let vm = vm_id(&source.vm)?;
        caller.require_on(&vm, TenantRole::Operator)?;
        let mut reader = self.reader(&source, &vm).await?;
        let all = reader.list().await?;
        let found = reader.find(&all, &request.id)?;
        let downloads = reader.downloads(found).await?;
        let verify = self.choose_request(&vm, downloads.into_iter().map(OperationRequest::Verify))?;
        self.begin(&caller, &request.request_id, &vm, verify).await.map(Response::new)
    }

    async fn restore(&self, request: Request<RestoreBackupRequest>) -> Reply<v1::Restore> {
        let (request, caller) = self.server.called(request)?;
        let source = request.source.unwrap_or_default();
        let from = vm_id(&source.vm)?;
        let vm = parse_optional(&request.to_vm)?.unwrap_or_else(|| from.clone());
        caller.audit_unless(request.dry_run);
        let id = if StoredBackup::is_id(&request.id) { &request.id } else { "the newest backup" };
        caller.describe("backup restore", &format!("{id} of {from}"));
        caller.require_on(&vm, TenantRole::Deployer)?;
        if vm.tenant() != from.tenant() {
            let status = Status::invalid_argument("a backup can be restored only within its tenant");
            return Err(with_hint(
                status,
                "restore it under another name with `--as`, and pass it on with `blixard volume copy`",
            ));
        }
        let mut reader = self.reader(&source, &vm).await?;
        let all = reader.list().await?;
        if request.id.is_empty() {
            reader.check_unambiguous(&all, self.server.clock.wall())?;
        }
        let found = reader.find(&all, &request.id)?;
        let secrets = super::backup_secrets::check(&self.server, &mut reader, &vm, found).await?;
        let downloads = reader.downloads(found).await?;
        let restore = self.choose_request(&vm, downloads.into_iter().map(OperationRequest::RestoreBackup))?;
        if !request.dry_run {
            secrets.create(&self.server, &caller).await?;
        }
        self.begin_restore(&caller, &request.request_id, &vm, restore, request.dry_run).await
    }
}
