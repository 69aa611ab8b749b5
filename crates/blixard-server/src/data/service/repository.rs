//! Reads a VM's backups. Their list is in their repository, so a server asks a host for it.

use blixard_api::hint::with_hint;
use blixard_api::v1::host_data_service_client::HostDataServiceClient;
use blixard_api::v1::{BackupSource, OpenRepository, VolumeBackup};
use blixard_convert::{encode_repository, vm_id};
use blixard_core::data::backups::{self, ListedBackup};
use blixard_core::data::state::{BackupStatus, NameSpan, StoredBackup};
use blixard_core::model::command::Download;
use blixard_core::model::rejection::Rejection;
use blixard_core::model::{ClusterState, Role};
use blixard_core::ports::copies::BackupQuery;
use blixard_core::time::UnixMillis;
use blixard_core::vm::state::pending::rough_age;
use blixard_model::{ClusterId, NodeId, NodeName, RepositoryName, VmId};
use tonic::Status;
use tonic::transport::Channel;

use super::{DataApi, refused};
use crate::data::backups::{describe, list, query};
use crate::service::parse_optional;
use crate::status;

/// A repository, and a host that reads it.
pub(super) struct Reader {
    vm: VmId,
    series: Vec<NameSpan>,
    cluster: ClusterId,
    status: BackupStatus,
    /// Another usable host that alone has the last backup.
    last_host: Option<String>,
    opened: UnixMillis,
    pub(super) name: RepositoryName,
    pub(super) repository: OpenRepository,
    /// The hosts that may receive the volumes. The first one is asked.
    nodes: Vec<NodeId>,
    pub(super) node: NodeId,
    pub(super) node_name: String,
    pub(super) client: HostDataServiceClient<Channel>,
}

/// The repository that a request means.
pub(super) fn repository_of(state: &ClusterState, vm: &VmId, named: &str) -> Result<RepositoryName, Status> {
    let settings = state.data.protected.get(vm).and_then(|protected| protected.settings.backup.as_ref());
    if let Some(name) = parse_optional(named)?.or_else(|| settings.map(|backup| backup.to.clone())) {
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
pub(super) fn hosts_for(state: &ClusterState, vm: &VmId, named: &str) -> Result<Vec<NodeId>, Status> {
    let hosts = || state.nodes.iter().filter(|(_, node)| node.roles.contains(&Role::Host));
    if let Some(name) = parse_optional::<NodeName>(named)? {
        let unknown = || {
            let status = Status::not_found(format!("there is no host {name}"));
            with_hint(status, "run `blixard node list` to see the nodes")
        };
        let (&node, _) = hosts().find(|(_, node)| node.name == name).ok_or_else(unknown)?;
        return state.data_host(vm, node).map(|_| vec![node]).map_err(refused);
    }
    let is_usable = |node: &NodeId| state.data_host(vm, *node).is_ok();
    let volume_host = state.volumes_of(vm).map(|(_, volume)| volume.node).find(is_usable);
    Ok(volume_host
        .map_or_else(|| hosts().map(|(node, _)| *node).filter(is_usable).collect(), |node| vec![node]))
}

pub(super) fn no_host(vm: &VmId) -> Status {
    with_hint(Status::unavailable(format!("no host is available for VM {vm}")), "run `blixard node list`")
}

impl Reader {
    pub(super) fn failed(&self, error: &Status) -> Status {
        if status::is_remote(error) {
            return status::reworded(error, format!("{}: {}", self.node_name, error.message()));
        }
        let text = format!("cannot reach {}: {}", self.node_name, status::first_line(error));
        with_hint(Status::unavailable(text), "name another host with `--node`")
    }

    pub(super) async fn list(&mut self) -> Result<Vec<ListedBackup>, Status> {
        let listed = list(&mut self.client, &self.repository, &self.series).await;
        let mut all = listed.map_err(|error| self.failed(&error))?;
        backups::order_by_age(&mut all, self.status.last, self.opened);
        Ok(all)
    }

    /// The backup whose ID begins with `prefix`, or else the newest one, preferably of this cluster.
    pub(super) fn find<'a>(&self, all: &'a [ListedBackup], prefix: &str) -> Result<&'a ListedBackup, Status> {
        if !prefix.is_empty() && !StoredBackup::is_id(prefix) {
            return Err(Status::invalid_argument("a backup's ID has 8 to 64 hexadecimal digits"));
        }
        let found = if prefix.is_empty() {
            backups::candidates(all, self.cluster).first().copied()
        } else {
            all.iter().rfind(|backup| backup.id.starts_with(prefix))
        };
        found.ok_or_else(|| {
            let vm = &self.vm;
            let name = &self.name;
            let node = &self.node_name;
            let text = format!(
                "{node} finds no backup {prefix}{}of VM {vm} in the repository {name}",
                if prefix.is_empty() { "" } else { " " }
            );
            let hint = match &self.last_host {
                Some(host) => format!("its last backup is on {host}; add `--node {host}`"),
                None => {
                    format!("run `blixard backup list {vm}`; for a directory, name its host with `--node`")
                }
            };
            with_hint(Status::not_found(text), &hint)
        })
    }

    /// Fails if the newest backup may not be the one that the user means.
    pub(super) fn check_unambiguous(&self, all: &[ListedBackup], now: UnixMillis) -> Result<(), Status> {
        let candidates = backups::candidates(all, self.cluster);
        if candidates.len() <= 1 {
            return Ok(());
        }
        let describe = |backup: &&ListedBackup| {
            let data: Vec<String> = backup.data().iter().map(ToString::to_string).collect();
            let cluster = if backup.cluster == Some(self.cluster) { "this" } else { "another" };
            let age = rough_age(now.since(backup.taken));
            format!("\n{:.8}: data {} of {cluster} cluster, {age} old", backup.id, data.join(","))
        };
        let lines: String = candidates.iter().take(8).map(describe).collect();
        let text = format!(
            "the backups of VM {} differ in their data or cluster; the newest of each:{lines}",
            self.vm
        );
        let hint = format!(
            "name one, as in `blixard backup restore {} ID`; `blixard volume list -o wide` shows the current data",
            self.vm
        );
        Err(with_hint(Status::failed_precondition(text), &hint))
    }

    pub(super) fn view(&self, all: &[ListedBackup], backup: &ListedBackup) -> VolumeBackup {
        let is_elsewhere =
            |data| all.iter().any(|other| other.id != backup.id && other.data().contains(data));
        let data = backup.data();
        let verified = self.status.verified.iter().rfind(|(id, _)| backup.has_had_id(id));
        VolumeBackup {
            id: backup.id.clone(),
            taken_at_ms: backup.taken.0,
            added_bytes: backup.added_bytes,
            vm: backup.vm.as_ref().unwrap_or(&self.vm).to_string(),
            cluster: backup.cluster.map_or_default(|id| id.to_string()),
            of_this_cluster: backup.cluster == Some(self.cluster),
            data: data.iter().map(ToString::to_string).collect(),
            pinned: backup.is_pinned,
            verified_at_ms: verified.map(|(_, at)| at.0),
            last_copy: !data.iter().all(is_elsewhere),
        }
    }

    /// Pins, unpins or deletes a backup. Each ends its ID. Returns the new ID of a backup that remains.
    pub(super) async fn change(
        &mut self,
        changed: &ListedBackup,
        change: &BackupQuery,
    ) -> Result<Option<String>, Status> {
        let id = changed.id.as_str();
        query(&mut self.client, &self.repository, change).await.map_err(|error| self.failed(&error))?;
        let remaining = self.list().await?;
        // restic succeeds even if the repository refuses the removal.
        if remaining.iter().any(|backup| backup.id == id) {
            let status =
                Status::failed_precondition(format!("the repository {} still has backup {id:.8}", self.name));
            return Err(with_hint(status, "check that its login may delete files"));
        }
        let first_id = changed.first_id.as_deref().unwrap_or(id);
        Ok(remaining.into_iter().find(|backup| backup.has_had_id(first_id)).map(|backup| backup.id))
    }

    /// The download of a backup for each host that may receive it.
    pub(super) async fn downloads(&mut self, found: &ListedBackup) -> Result<Vec<Download>, Status> {
        let described = describe(&mut self.client, &self.repository, (&self.vm, &self.name), found).await;
        let (backup, volumes) = described.map_err(|error| self.failed(&error))?;
        let download = |&node: &NodeId| Download { backup: backup.clone(), volumes: volumes.clone(), node };
        Ok(self.nodes.iter().map(download).collect())
    }
}

impl DataApi {
    /// `receiver` is the VM that the volumes are for.
    pub(super) async fn reader(&self, source: &BackupSource, receiver: &VmId) -> Result<Reader, Status> {
        let server = &self.server;
        let vm = vm_id(&source.vm)?;
        server.linearize().await?;
        let (name, repository, nodes) = server.state.read(|state| {
            let name = repository_of(state, &vm, &source.repository)?;
            let repository = state.usable_repository(vm.tenant(), &name).map_err(refused)?.clone();
            let mut nodes = hosts_for(state, receiver, &source.node)?;
            // A directory may exist only on the host that has written it.
            nodes.sort_by_key(|node| state.volumes_of(&vm).all(|(_, volume)| volume.node != *node));
            Ok::<_, Status>((name, repository, nodes))
        })?;
        let &node = nodes.first().ok_or_else(|| no_host(receiver))?;
        let repository = encode_repository(server.open_repository(vm.tenant(), repository).await?)?;
        let client = self.hosts.data_of(node).await?;
        let node_name = server.state.read(|state| state.name_of(node));
        let (mut series, identity) = server.state.read(|state| (state.backup_series(&vm), state.identity));
        // Until a VM's old name is used again, it still finds the backups that were made under it.
        if let Some(span) = series.last_mut()
            && server.state.read(|state| !state.vms.contains_key(&vm))
        {
            span.after = UnixMillis(0);
        }
        let cluster = identity.ok_or_else(|| refused(Rejection::NotInitialised))?.cluster;
        let status = server.state.read(|state| Some(state.data.protected.get(&vm)?.backups.clone()));
        let status = status.unwrap_or_default();
        let last_host = server.state.read(|state| {
            let host = status.local?.node;
            (host != node && state.data_host(&vm, host).is_ok()).then(|| state.name_of(host))
        });
        Ok(Reader {
            last_host,
            vm,
            series,
            cluster,
            status,
            opened: server.clock.wall(),
            name,
            repository,
            nodes,
            node,
            node_name,
            client,
        })
    }
}
