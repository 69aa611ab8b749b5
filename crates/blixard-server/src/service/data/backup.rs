//! `VolumeBackupService`. The list of backups is in their repository, so a server asks a host for it.

use blixard_core::model::access::TenantRole;
use blixard_core::model::command::{Download, OperationRequest};
use blixard_core::model::data::StoredBackup;
use blixard_core::model::{ClusterState, Feature, Role};
use blixard_core::time::UnixMillis;
use blixard_proto::hint::with_hint;
use blixard_proto::v1::host_data_service_client::HostDataServiceClient;
use blixard_proto::v1::volume_backup_service_server::VolumeBackupService;
use blixard_proto::v1::{
    self, BackupSource, BackupStatusRequest, BackupStatusResponse, CreateVolumeBackupRequest,
    HostBackupRequest, HostBackupsRequest, ListVolumeBackupsResponse, OpenRepository, RestoreBackupRequest,
    VerifyBackupRequest, VolumeBackup,
};
use blixard_proto::{backup_status_view, decode_json, encode_repository, vm_id};
use blixard_types::{NodeId, NodeName, RepositoryName, VmId};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{DataApi, refused};
use crate::service::parse_optional;
use crate::status;

/// A repository, and a host that reads it.
struct Reader {
    vm: VmId,
    name: RepositoryName,
    repository: OpenRepository,
    /// The hosts that may receive the volumes. The first one is asked.
    nodes: Vec<NodeId>,
    node_name: String,
    client: HostDataServiceClient<Channel>,
}

/// The repository that a request means.
fn repository_of(state: &ClusterState, vm: &VmId, named: &str) -> Result<RepositoryName, Status> {
    status::require(state, Feature::Operations)?;
    let own = state.data.protected.get(vm).and_then(|own| own.settings.backup.as_ref());
    if let Some(name) = parse_optional(named)?.or_else(|| own.map(|backup| backup.to.clone())) {
        return Ok(name);
    }
    let tenant = vm.tenant();
    let declared: Vec<_> =
        state.data.policy.repositories.get(tenant).into_iter().flatten().map(|(name, _)| name).collect();
    let (text, hint) = match declared[..] {
        [only] => return Ok(only.clone()),
        [] => (
            format!("tenant {tenant} has no backup repository"),
            format!(
                "an admin declares one in `blixard.cluster.backupRepositories.{tenant}`, and runs `blixard cluster apply`"
            ),
        ),
        _ => (
            format!("VM {vm} names no backup repository"),
            format!("pass `--repository` with one of: {}", status::listed(declared.iter()).join(", ")),
        ),
    };
    Err(with_hint(Status::failed_precondition(text), &hint))
}

/// The named host, or else the host of the VM's volumes, or else every host that is usable.
fn hosts_for(state: &ClusterState, vm: &VmId, named: &str) -> Result<Vec<NodeId>, Status> {
    let hosts = || state.nodes.iter().filter(|(_, node)| node.roles.contains(&Role::Host));
    if let Some(name) = parse_optional::<NodeName>(named)? {
        let unknown = || {
            with_hint(
                Status::not_found(format!("there is no host {name}")),
                "run `blixard node list` to see the nodes",
            )
        };
        let (&node, _) = hosts().find(|(_, node)| node.name == name).ok_or_else(unknown)?;
        return state.data_host(vm, node).map(|_| vec![node]).map_err(refused);
    }
    let is_usable = |node: &NodeId| state.data_host(vm, *node).is_ok();
    let own = state.volumes_of(vm).map(|(_, volume)| volume.node).find(is_usable);
    Ok(own.map_or_else(|| hosts().map(|(node, _)| *node).filter(is_usable).collect(), |own| vec![own]))
}

impl Reader {
    fn failed(&self, error: &Status) -> Status {
        if status::is_remote(error) {
            return Status::with_metadata(
                error.code(),
                format!("{}: {}", self.node_name, error.message()),
                error.metadata().clone(),
            );
        }
        let text = format!("cannot reach {}: {}", self.node_name, status::first_line(error));
        with_hint(Status::unavailable(text), "name another host with `--node`")
    }

    async fn list(&mut self) -> Result<Vec<VolumeBackup>, Status> {
        let request =
            HostBackupsRequest { repository: Some(self.repository.clone()), vm: self.vm.to_string() };
        let listed = self.client.list_backups(request).await.map_err(|error| self.failed(&error))?;
        Ok(listed.into_inner().backups.into_iter().filter(|backup| StoredBackup::is_id(&backup.id)).collect())
    }

    /// The backup whose ID begins with `prefix`, or the newest one, for each host that may receive it.
    async fn downloads(mut self, prefix: &str) -> Result<Vec<Download>, Status> {
        if !prefix.is_empty() && !StoredBackup::is_id(prefix) {
            return Err(Status::invalid_argument("a backup's ID has 8 to 64 hexadecimal digits"));
        }
        let found = self.list().await?.into_iter().rfind(|backup| backup.id.starts_with(prefix));
        let found = found.ok_or_else(|| {
            let (vm, name, node) = (&self.vm, &self.name, &self.node_name);
            let text = format!(
                "{node} finds no backup {prefix}{}of VM {vm} in the repository {name}",
                if prefix.is_empty() { "" } else { " " }
            );
            with_hint(
                Status::not_found(text),
                &format!("run `blixard backup list {vm}`; for a directory, name its host with `--node`"),
            )
        })?;
        let request = HostBackupRequest { repository: Some(self.repository.clone()), id: found.id.clone() };
        let read = self.client.read_backup(request).await.map_err(|error| self.failed(&error))?;
        let volumes: blixard_core::model::data::Images = decode_json("volumes", &read.get_ref().volumes)?;
        let backup = StoredBackup {
            repository: self.name,
            id: found.id,
            taken: UnixMillis(found.taken_at_ms),
            vm: self.vm,
        };
        Ok(self
            .nodes
            .into_iter()
            .map(|node| Download { backup: backup.clone(), volumes: volumes.clone(), node })
            .collect())
    }
}

impl DataApi {
    /// `receiver` is the VM that the volumes are for.
    async fn reader(&self, source: &BackupSource, receiver: &VmId) -> Result<Reader, Status> {
        let (server, vm) = (&self.server, vm_id(&source.vm)?);
        server.linearize().await?;
        let (name, repository, nodes) = server.state.read(|state| {
            let name = repository_of(state, &vm, &source.repository)?;
            let repository = state.usable_repository(vm.tenant(), &name).map_err(refused)?.clone();
            let mut nodes = hosts_for(state, receiver, &source.node)?;
            // A directory may exist only on the host that has written it.
            nodes.sort_by_key(|node| state.volumes_of(&vm).all(|(_, volume)| volume.node != *node));
            Ok::<_, Status>((name, repository, nodes))
        })?;
        let none = || {
            with_hint(
                Status::unavailable(format!("no host is available for VM {receiver}")),
                "run `blixard node list`",
            )
        };
        let &node = nodes.first().ok_or_else(none)?;
        let repository = encode_repository(server.open_repository(vm.tenant(), repository).await?)?;
        let (client, node_name) =
            (self.hosts.data_of(node).await?, server.state.read(|state| state.name_of(node)));
        Ok(Reader { vm, name, repository, nodes, node_name, client })
    }

    /// The first request that may begin now. If there is none, the first one, whose rejection explains why.
    fn choose(
        &self,
        vm: &VmId,
        requests: impl Iterator<Item = OperationRequest>,
    ) -> Result<OperationRequest, Status> {
        let chosen = self
            .server
            .state
            .read(|state| requests.min_by_key(|request| state.plan_operation(vm, request).is_err()));
        chosen.ok_or_else(|| Status::internal("no host was chosen"))
    }
}

#[tonic::async_trait]
impl VolumeBackupService for DataApi {
    async fn status(
        &self,
        request: Request<BackupStatusRequest>,
    ) -> Result<Response<BackupStatusResponse>, Status> {
        let (request, caller) = self.server.called(request)?;
        self.server.linearize_unless(request.stale).await?;
        let now = self.server.clock.wall();
        Ok(Response::new(self.server.state.read(|state| {
            let vms = state.data.protected.keys().filter(|vm| caller.sees(vm.tenant()));
            BackupStatusResponse {
                vms: vms.filter_map(|vm| backup_status_view(state, Some(vm), now)).collect(),
                cluster: backup_status_view(state, None, now).filter(|_| caller.grants().admin),
            }
        })))
    }

    async fn create(
        &self,
        request: Request<CreateVolumeBackupRequest>,
    ) -> Result<Response<v1::Operation>, Status> {
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        caller.require_on(&vm, TenantRole::Operator)?;
        self.server.linearize().await?;
        let repository = self.server.state.read(|state| repository_of(state, &vm, &request.repository))?;
        let backup = OperationRequest::Backup { repository, initializes: request.init };
        self.server.begin(&caller, &request.request_id, &vm, backup).await.map(Response::new)
    }

    async fn list(
        &self,
        request: Request<BackupSource>,
    ) -> Result<Response<ListVolumeBackupsResponse>, Status> {
        let (source, caller) = self.server.called(request)?;
        let vm = vm_id(&source.vm)?;
        caller.require_on(&vm, TenantRole::Viewer)?;
        let mut reader = self.reader(&source, &vm).await?;
        let backups = reader.list().await?;
        Ok(Response::new(ListVolumeBackupsResponse {
            backups,
            repository: reader.name.to_string(),
            node: reader.node_name,
        }))
    }

    async fn verify(&self, request: Request<VerifyBackupRequest>) -> Result<Response<v1::Operation>, Status> {
        let (request, caller) = self.server.called(request)?;
        let source = request.source.unwrap_or_default();
        let vm = vm_id(&source.vm)?;
        caller.require_on(&vm, TenantRole::Operator)?;
        let downloads = self.reader(&source, &vm).await?.downloads(&request.id).await?;
        let verify = self.choose(&vm, downloads.into_iter().map(OperationRequest::Verify))?;
        self.server.begin(&caller, &request.request_id, &vm, verify).await.map(Response::new)
    }

    async fn restore(&self, request: Request<RestoreBackupRequest>) -> Result<Response<v1::Restore>, Status> {
        let (request, caller) = self.server.called(request)?;
        let source = request.source.unwrap_or_default();
        let from = vm_id(&source.vm)?;
        let vm = parse_optional(&request.to_vm)?.unwrap_or_else(|| from.clone());
        if request.dry_run {
            caller.only_reads();
        }
        let id = if StoredBackup::is_id(&request.id) { &request.id } else { "the newest backup" };
        caller.describe("backup restore", &format!("{id} of {from}"));
        caller.require_on(&vm, TenantRole::Deployer)?;
        if vm.tenant() != from.tenant() {
            let status = Status::invalid_argument("a backup can be restored only within its tenant");
            return Err(with_hint(
                status,
                "to move data between tenants, use `blixard volume export` and `import`",
            ));
        }
        let downloads = self.reader(&source, &vm).await?.downloads(&request.id).await?;
        let restore = self.choose(&vm, downloads.into_iter().map(OperationRequest::RestoreBackup))?;
        self.server
            .restore(&caller, &request.request_id, &vm, restore, request.dry_run)
            .await
            .map(Response::new)
    }
}
