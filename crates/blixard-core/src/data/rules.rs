//! Whether an operation may begin, and what ends one early.
//!
//! A request becomes the record of its operation here, so that a preview, the leader and `apply` agree.

mod copy;
mod moves;
mod obstacle;
pub(crate) mod places;
mod rehearsal;
mod restore;
mod trial;
pub mod volumes;

use std::collections::BTreeMap;
use std::path::Path;

use blixard_model::codec::HasBacking;
use blixard_model::definition::Hypervisor;
use blixard_model::{Backing, NodeId, RepositoryName, SnapshotName, TenantName, VmId, VolumeName};

use super::state::{
    CopyProgress, CopySource, Identities, Images, Operation, OperationKind, OperationPhase, Repository,
    SNAPSHOTS_MAX, Snapshot, volume_id,
};
use crate::access::state::QuotaResource;
use crate::model::command::{DeployRollout, OperationRequest};
use crate::model::rejection::{AccessRejection, DataRejection as Refused, Rejection, VolumeRejection};
use crate::model::{
    ClusterState, Creation, Deletion, Feature, Node, Phase, Presence, Run, Volume, VolumeDisposition,
};
use crate::time::UnixMillis;
use crate::vm::state::pending::RefusalReason;

pub(crate) use rehearsal::{Rehearsal, clone_settings};

impl ClusterState {
    /// The operation that a request would begin now. The caller sets its time and its principal.
    pub fn plan_operation(&self, id: &VmId, request: &OperationRequest) -> Result<Operation, Rejection> {
        if let OperationRequest::RestoreSnapshot { name, generation: None } = request
            && let Some(undo) = self.plan_undo(id)
            && undo.source == (CopySource::Snapshot { name: name.clone() })
        {
            return Ok(undo);
        }
        self.check_idle(id)?;
        match request {
            OperationRequest::Snapshot { name } => {
                let name = name.clone().map_or_else(|| self.free_snapshot_name(id, "manual"), Ok)?;
                if self.data.snapshots_of(id).any(|(known, _)| *known == name) {
                    return Err(Refused::SnapshotExists { vm: id.clone(), name }.into());
                }
                self.check_snapshot_count(id)?;
                let operation = self.plan_capture(id, OperationKind::Snapshot { name }, |_| true)?;
                self.check_space(&operation, operation.size_mib(), 0)?;
                Ok(operation)
            }
            OperationRequest::Export { volume, snapshot } => {
                let export = self.plan_export(id, volume, snapshot.as_ref())?;
                check_only_images(&export).map(|()| export)
            }
            OperationRequest::Backup { repository, initializes }
            | OperationRequest::PinnedBackup { repository, initializes } => {
                self.usable_repository(id.tenant(), repository)?;
                let repository = repository.clone();
                let initializes = *initializes;
                if self.volumes.contains_key(id) && self.blocker_needing_choice(id).is_some() {
                    // The backup would count as the newest data.
                    return Err(Refused::Blocked { vm: id.clone() }.into());
                }
                let is_unproven =
                    self.data.trials.get(id).is_some_and(|trial| trial.needed_snapshot().is_some());
                if is_unproven && self.has(Feature::AutoRollbackData) {
                    return Err(Refused::OnTrial { vm: id.clone() }.into());
                }
                let is_pinned = matches!(request, OperationRequest::PinnedBackup { .. });
                let kind = OperationKind::Backup { repository, initializes, uploaded: None, is_pinned };
                let operation = self.plan_capture(id, kind, |_| true)?;
                if is_pinned && let Some(node) = operation.node {
                    self.check_host_has_identities(node)?;
                }
                Ok(operation)
            }
            OperationRequest::RestoreSnapshot { name, generation } => {
                self.plan_snapshot_restore(id, name, *generation)
            }
            OperationRequest::RestoreBackup(download) => self.plan_backup_restore(id, download),
            OperationRequest::Verify(download) => Ok(self.plan_verification(id, download)?.operation),
            OperationRequest::Copy(request) => Ok(self.plan_copy(id, request)?.1),
            OperationRequest::Move(request) => {
                self.check_shares_on(id, Some(request.to))?;
                self.plan_move(id, *request)
            }
            OperationRequest::MoveWithoutShares(request) => self.plan_move(id, *request),
        }
    }

    pub(crate) fn check_idle(&self, id: &VmId) -> Result<(), Rejection> {
        if !self.has(Feature::Operations) {
            return Err(Refused::Unsupported.into());
        }
        if let Some(open) = self.data.operations.get(id) {
            return Err(Refused::busy(id, open).into());
        }
        if self.vms.get(id).is_some_and(|vm| vm.deletion == Deletion::Requested) {
            return Err(Rejection::BeingDeleted { vm: id.clone() });
        }
        Ok(self.check_has_own_data(id)?)
    }

    /// A record in its first phase, without a host or volumes.
    pub(crate) fn new_operation(&self, id: &VmId, kind: OperationKind, source: CopySource) -> Operation {
        Operation {
            id: self.data.last_operation.next(),
            vm: id.clone(),
            kind,
            source,
            phase: OperationPhase::Copying,
            node: None,
            volumes: Images::new(),
            generation: self.vms.get(id).map(|vm| vm.target),
            is_trial: false,
            by: None,
            started: UnixMillis(0),
            copied: None,
            progress: CopyProgress::default(),
            error: None,
            warning: None,
            end: None,
            identities: Identities::new(),
            stored_as: BTreeMap::new(),
            reader: None,
            is_undo: false,
            is_temporary: false,
        }
    }

    /// The host and the images of those of a VM's volumes that hold data, and that `select` accepts.
    pub fn created_images(
        &self,
        id: &VmId,
        select: impl Fn(&VolumeName) -> bool,
    ) -> Result<(NodeId, Images), Rejection> {
        // A path that the VM no longer declares is the user's again, or an ordinary share.
        let spec = self.target_spec_of(id);
        let is_left = |image: &str| {
            Backing::decode(image).is_in_place()
                && spec.is_some_and(|spec| spec.places().all(|place| place != Backing::decode(image)))
        };
        let created = self.volumes_of(id).filter(|(name, volume)| {
            let has_data = volume.made == Creation::Created && volume.disposition == VolumeDisposition::Keep;
            has_data && !is_left(&volume.image) && select(name)
        });
        let mut node = None;
        let mut images = Images::new();
        for (name, volume) in created {
            let host = self.host_for(id, name, volume);
            if *node.get_or_insert(host) != host {
                return Err(Refused::OnSeveralHosts { vm: id.clone() }.into());
            }
            images.insert(name.clone(), volume.to_image());
        }
        match node {
            Some(node) => Ok((node, images)),
            None if self.vms.contains_key(id) => Err(Refused::NoVolumes { vm: id.clone() }.into()),
            None => Err(Rejection::UnknownVm { vm: id.clone() }),
        }
    }

    /// An operation that copies the VM's own images.
    fn plan_capture(
        &self,
        id: &VmId,
        kind: OperationKind,
        select: impl Fn(&VolumeName) -> bool,
    ) -> Result<Operation, Rejection> {
        let (node, volumes) = self.created_images(id, select)?;
        self.data_host(id, node)?;
        let source = match self.vms.get(id).map(|vm| (vm, &vm.run)) {
            None | Some((_, Run::Unplaced { .. })) => CopySource::Stopped,
            Some((vm, Run::Placed { epoch, phase: Phase::Running { generation, .. }, .. }))
                if (*generation == vm.target || self.is_same_guest(vm, *generation, vm.target))
                    && vm.should_keep_placement() =>
            {
                let hypervisor = self.target_spec(vm).map_or_default(|spec| spec.hypervisor);
                let can_pause = matches!(hypervisor, Hypervisor::CloudHypervisor | Hypervisor::Firecracker)
                    && self.host_has(node, Feature::PausedCopies);
                if self.target_spec(vm).is_some_and(|spec| !spec.copies_while_running())
                    && !can_pause
                    && volumes.keys().any(|name| self.uses(id, name))
                {
                    let hypervisor = hypervisor.name().to_owned();
                    return Err(Refused::NotLive { vm: id.clone(), hypervisor }.into());
                }
                CopySource::Running { epoch: *epoch }
            }
            Some(_) => return Err(Refused::Changing { vm: id.clone() }.into()),
        };
        let identities = self.identities_of(id, &volumes);
        Ok(Operation { node: Some(node), volumes, identities, ..self.new_operation(id, kind, source) })
    }

    fn plan_export(
        &self,
        id: &VmId,
        volume: &VolumeName,
        snapshot: Option<&SnapshotName>,
    ) -> Result<Operation, Rejection> {
        let unknown = || VolumeRejection::Unknown { id: volume_id(id, volume) };
        let Some(name) = snapshot else {
            self.volume_record(id, volume).ok_or_else(unknown)?;
            return self.plan_capture(id, OperationKind::Export, |name| name == volume);
        };
        let snapshot = self.known_snapshot(id, name)?;
        self.data_host(id, snapshot.node)?;
        let operation =
            self.new_operation(id, OperationKind::Export, CopySource::Snapshot { name: name.clone() });
        // The volume may have had another name in the snapshot.
        let renamed = self.operation_on_snapshot(id, OperationKind::Export, name, snapshot)?.stored_as;
        let volume = renamed.get(volume).unwrap_or(volume);
        let image = snapshot.volumes.get(volume).ok_or_else(unknown)?;
        Ok(Operation {
            phase: OperationPhase::Sending,
            node: Some(snapshot.node),
            volumes: [(volume.clone(), image.clone())].into(),
            ..operation
        })
    }

    pub fn known_snapshot(&self, id: &VmId, name: &SnapshotName) -> Result<&Snapshot, Refused> {
        self.data
            .snapshot(id, name)
            .ok_or_else(|| Refused::UnknownSnapshot { vm: id.clone(), name: name.clone() })
    }

    fn check_snapshot_count(&self, id: &VmId) -> Result<(), Refused> {
        let count = self.data.snapshots_of(id).filter(|(_, snapshot)| !snapshot.deleting).count();
        if count < SNAPSHOTS_MAX { Ok(()) } else { Err(Refused::TooManySnapshots { vm: id.clone() }) }
    }

    /// `PREFIX-N` with the number of the VM's current or next operation, or with the next number that is free.
    pub(crate) fn free_snapshot_name(&self, id: &VmId, prefix: &str) -> Result<SnapshotName, Refused> {
        let first = self.data.operations.get(id).map_or(self.data.last_operation.next(), |open| open.id).0;
        let names =
            (first..).take(2 * SNAPSHOTS_MAX).filter_map(|number| format!("{prefix}-{number}").parse().ok());
        let mut free = names.filter(|name| self.data.snapshots_of(id).all(|(known, _)| known != name));
        free.next().ok_or_else(|| Refused::TooManySnapshots { vm: id.clone() })
    }

    /// Checks that a host can execute operations now.
    pub fn data_host(&self, id: &VmId, node: NodeId) -> Result<&Node, Rejection> {
        let host = self.nodes.get(&node).ok_or(Rejection::UnknownNode { node })?;
        let refused =
            |reason| Refused::Host { vm: id.clone(), node: host.name.clone(), reason: Box::new(reason) };
        if host.presence != Presence::Present {
            return Err(refused(RefusalReason::Lost).into());
        }
        let session = host.session.as_ref().ok_or_else(|| refused(RefusalReason::NoSession))?;
        let tenants = &session.facts.policy.tenants;
        let has_data = self.images_of(id).any(|(_, image)| image.node == node);
        if !tenants.is_empty() && !tenants.contains(id.tenant()) && !has_data {
            return Err(refused(RefusalReason::Tenant { tenant: id.tenant().to_string() }).into());
        }
        self.check_host_version(node)?;
        Ok(host)
    }

    /// Whether the cluster and a host's daemon both have a feature.
    pub fn host_has(&self, node: NodeId, feature: Feature) -> bool {
        self.has(feature)
            && self.host_session(node).is_some_and(|open| open.facts.machine_version.has(feature))
    }

    /// The host, if its daemon is known to lack a feature.
    fn host_lacking(&self, node: NodeId, feature: Feature) -> Option<&Node> {
        let host = self.nodes.get(&node)?;
        (!host.session.as_ref()?.facts.machine_version.has(feature)).then_some(host)
    }

    /// Fails if a host's daemon is known to lack a feature.
    pub fn check_host_has(&self, node: NodeId, feature: Feature) -> Result<(), Refused> {
        let old = self.host_lacking(node, feature);
        old.map_or(Ok(()), |host| Err(Refused::HostLacksFeature { node: host.name.clone() }))
    }

    pub(crate) fn check_host_has_identities(&self, node: NodeId) -> Result<(), Refused> {
        self.check_host_has(node, Feature::DataIdentity)
    }

    /// An older host would ignore the operation.
    pub(crate) fn check_host_version(&self, node: NodeId) -> Result<(), Refused> {
        let old = self.host_lacking(node, Feature::Operations);
        old.map_or(Ok(()), |host| Err(Refused::OldHost { node: host.name.clone() }))
    }

    fn disk_capacity_mib(&self, node: NodeId) -> Option<u64> {
        self.host_session(node)?.facts.capacity().disk_mib
    }

    /// Checks that `wanted_mib` more fit on the operation's host and into the tenant's quota, once `freed_mib` are gone.
    pub(crate) fn check_space(
        &self,
        operation: &Operation,
        wanted_mib: u64,
        freed_mib: u64,
    ) -> Result<(), Rejection> {
        let id = &operation.vm;
        let tenant = operation.vm.tenant();
        let leaving = self.data.snapshots_of(id).filter(|(_, snapshot)| snapshot.deleting);
        let freed_mib = freed_mib + leaving.map(|(_, snapshot)| snapshot.counted_mib()).sum::<u64>();
        if let Some(quota) = self.disk_quota_mib(tenant) {
            let wanted = (self.disk_use_mib(tenant) + wanted_mib).saturating_sub(freed_mib);
            if wanted > quota {
                let tenant = tenant.clone();
                let resource = QuotaResource::Disk;
                return Err(AccessRejection::QuotaExceeded { tenant, resource, wanted, quota }.into());
            }
        }
        let Some(node) = operation.node else { return Ok(()) };
        let Some((host, capacity)) = self.nodes.get(&node).zip(self.disk_capacity_mib(node)) else {
            return Ok(());
        };
        let used = self.usage(node).disk_mib.saturating_sub(freed_mib);
        if used + wanted_mib > capacity {
            let free_mib = capacity.saturating_sub(used);
            let wanted_mib = operation.size_mib();
            return Err(
                Refused::NoSpace { vm: id.clone(), node: host.name.clone(), wanted_mib, free_mib }.into()
            );
        }
        Ok(())
    }

    /// Checks that the repositories which a deployment names are declared, and that their secrets are set.
    pub fn check_repositories(&self, rollout: &DeployRollout) -> Result<(), Refused> {
        let mut named =
            rollout.protection.iter().filter_map(|(id, protection)| Some((id, protection.backup.as_ref()?)));
        named.try_for_each(|(id, backup)| self.usable_repository(id.tenant(), &backup.to).map(drop))
    }

    /// A repository whose secrets are set.
    pub fn usable_repository(
        &self,
        tenant: &TenantName,
        name: &RepositoryName,
    ) -> Result<&Repository, Refused> {
        let unknown = || Refused::UnknownRepository { tenant: tenant.clone(), name: name.clone() };
        let repository = self.data.policy.repository(tenant, name).ok_or_else(unknown)?;
        match repository.secrets(tenant).find(|secret| !self.secrets.values.contains_key(secret)) {
            Some(secret) => Err(Refused::NoSecret { secret }),
            None => Ok(repository),
        }
    }
}

/// Only an image can leave its host.
fn check_only_images(export: &Operation) -> Result<(), Rejection> {
    let share = export.volumes.iter().find(|(_, volume)| volume.backing().is_directory());
    share.map_or(Ok(()), |(name, _)| Err(VolumeRejection::IsShare { id: volume_id(&export.vm, name) }.into()))
}

/// The size of the largest volume that can be backed up.
const SIZE_MAX_MIB: u64 = 8000 << 10;
/// A smaller step would only fill the log.
const STEP_MIN_MIB: u64 = 16;

impl ClusterState {
    pub(crate) fn growing_volume(&self, id: &VmId) -> Option<(VolumeName, &Volume)> {
        if !self.has(Feature::GrowingVolumes) {
            return None;
        }
        let name = self.target_spec_of(id)?.runner.growing_volume.as_ref()?;
        Some((name.clone(), self.volume_record(id, name)?))
    }

    /// The size that the VM's growing volume can get now: twice its own, or else what its host and its tenant have left.
    pub(crate) fn next_size_mib(&self, id: &VmId, volume: &Volume) -> Option<u64> {
        // A copy in progress has the present size.
        let has_fixed_size = |open: &Operation| {
            open.reads_volumes() || open.pending_move().is_some() || open.phase == OperationPhase::Installing
        };
        if self.data.operations.get(id).is_some_and(has_fixed_size) {
            return None;
        }
        let tenant = id.tenant();
        let in_quota =
            self.disk_quota_mib(tenant).map(|quota| quota.saturating_sub(self.disk_use_mib(tenant)));
        let free_on = |node| Some(self.disk_capacity_mib(node)?.saturating_sub(self.usage(node).disk_mib));
        let on_host = volume.stored_on().and_then(free_on);
        let limits = [in_quota, on_host, Some(SIZE_MAX_MIB.saturating_sub(volume.size_mib))];
        let step = limits.into_iter().flatten().fold(volume.size_mib, u64::min);
        (step >= STEP_MIN_MIB).then_some(volume.size_mib + step)
    }

    /// Returns the volume and the path in it, or else the path of each volume.
    ///
    /// A volume whose mount point is unknown is at `/NAME`, or at `/` if it is the only one.
    pub fn locate_file(
        &self,
        vm: &VmId,
        stored: &Images,
        path: &str,
    ) -> Result<(VolumeName, String), Vec<String>> {
        let known = self.mount_points(vm);
        let mount = |name: &VolumeName| {
            let found = self.names_of(vm, name).find_map(|alias| known.get(alias).map(ToString::to_string));
            found.unwrap_or_else(|| if stored.len() == 1 { "/".to_owned() } else { format!("/{name}") })
        };
        let inside = |name: &VolumeName| {
            let named = path.strip_prefix(name.as_str()).and_then(|rest| rest.strip_prefix(':'));
            let rest = named.or_else(|| Path::new(path).strip_prefix(mount(name)).ok()?.to_str())?;
            Some((name.clone(), format!("/{}", rest.trim_start_matches('/'))))
        };
        stored
            .keys()
            .filter_map(inside)
            .min_by_key(|(_, rest)| rest.len())
            .ok_or_else(|| stored.keys().map(mount).collect())
    }
}
