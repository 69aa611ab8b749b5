//! Plans the restore of a snapshot or a backup, and the way out of a committed one that its host cannot finish.

use blixard_model::codec::HasBacking;
use blixard_model::definition::{Volume as Disk, VolumeKind};
use blixard_model::{Definition, GenerationNumber, NodeId, SnapshotName, VmId, VolumeName};

use crate::data::state::{
    CopySource, Identities, Image, Images, Operation, OperationKind, OperationPhase, Snapshot,
    SnapshotReason, StoredBackup, declares, volume_id,
};
use crate::model::command::Download;
use crate::model::rejection::{DataRejection as Refused, Rejection, VolumeRejection};
use crate::model::{ClusterState, Creation, Feature, VolumeDisposition, managed};
use crate::scheduler::rules::host;
use crate::scheduler::rules::pinning::stored_name;

impl ClusterState {
    /// The newest snapshot of a generation that the VM still has: of `wanted`, or else of any earlier one.
    pub fn snapshot_for_rollback(
        &self,
        id: &VmId,
        wanted: Option<GenerationNumber>,
    ) -> Result<(SnapshotName, GenerationNumber), Rejection> {
        if !self.replicas_of(self.workload_of(id)).is_empty() {
            return Err(Refused::Replica { vm: id.clone() }.into());
        }
        let vm = self.existing_vm(id)?;
        let candidates = self.data.snapshots_of(id).filter_map(|(name, snapshot)| {
            let number = snapshot
                .generation
                .filter(|&number| wanted.map_or(number < vm.target, |wanted| number == wanted))?;
            // A VM that was deleted and deployed again counts its generations from 1.
            let is_of_this_vm = vm.generations.get(&number)?.at <= snapshot.taken;
            let is_usable = is_of_this_vm && !snapshot.deleting && snapshot.reason != SnapshotReason::Revert;
            is_usable.then_some((snapshot.operation, name, number))
        });
        let (_, name, number) =
            candidates.max().ok_or_else(|| Refused::NoSnapshotOf { vm: id.clone(), generation: wanted })?;
        Ok((name.clone(), number))
    }

    pub(super) fn plan_snapshot_restore(
        &self,
        id: &VmId,
        name: &SnapshotName,
        generation: Option<GenerationNumber>,
    ) -> Result<Operation, Rejection> {
        let snapshot = self.known_snapshot(id, name)?;
        let kind = OperationKind::Restore { kept: None, generation };
        self.plan_restore(self.operation_on_snapshot(id, kind, name, snapshot)?, snapshot.node)
    }

    pub(super) fn plan_backup_restore(&self, id: &VmId, download: &Download) -> Result<Operation, Rejection> {
        self.check_download(id, download)?;
        let kind = OperationKind::Restore { kept: None, generation: None };
        self.plan_restore(self.operation_on_backup(id, kind, download)?, download.node)
    }

    /// An operation that reads a snapshot on its host.
    pub(crate) fn operation_on_snapshot(
        &self,
        id: &VmId,
        kind: OperationKind,
        name: &SnapshotName,
        snapshot: &Snapshot,
    ) -> Result<Operation, Refused> {
        let operation = self.new_operation(id, kind, CopySource::Snapshot { name: name.clone() });
        self.with_stored_volumes(operation, snapshot.node, &snapshot.volumes, &snapshot.identities)
    }

    /// An operation that downloads a backup.
    pub(super) fn operation_on_backup(
        &self,
        id: &VmId,
        kind: OperationKind,
        download: &Download,
    ) -> Result<Operation, Refused> {
        let operation = self.new_operation(id, kind, CopySource::Backup(download.backup.clone()));
        self.with_stored_volumes(operation, download.node, &download.volumes, &download.backup.identities)
    }

    /// Gives an operation the volumes of a copy, under the names that they have now.
    fn with_stored_volumes(
        &self,
        mut operation: Operation,
        node: NodeId,
        stored: &Images,
        identities: &Identities,
    ) -> Result<Operation, Refused> {
        let id = &operation.vm;
        let spec = self.target_spec_of(id);
        for (name, image) in stored {
            let identity = identities.get(name).copied();
            let record = |other: &VolumeName| self.volume_record(id, other);
            let candidates = self.names_of(id, name).filter(|other| {
                *other == name || !stored.contains_key(*other) && !operation.volumes.contains_key(*other)
            });
            // The old name may belong to another volume by now.
            let rank = |other: &&VolumeName| {
                let has_data =
                    identity.is_some() && record(other).is_some_and(|found| found.identity == identity);
                (!has_data, !spec.is_some_and(|spec| declares(spec, other)), record(other).is_none())
            };
            let current = candidates.min_by_key(rank).unwrap_or(name).clone();
            if current != *name {
                self.check_host_has_identities(node)?;
                operation.stored_as.insert(current.clone(), name.clone());
            }
            operation.identities.extend(identity.map(|identity| (current.clone(), identity)));
            operation.volumes.insert(current, image.clone());
        }
        Ok(Operation { node: Some(node), ..operation })
    }

    /// Checks that a restore on `node` leaves no data behind that the VM uses.
    pub(crate) fn check_complete(&self, operation: &Operation, node: NodeId) -> Result<(), Refused> {
        let id = &operation.vm;
        if !self.has(Feature::DataIdentity) {
            return Ok(());
        }
        let Some(host) = self.nodes.get(&node) else { return Ok(()) };
        let spec = self.target_spec_of(id);
        let left = self.volumes_of(id).find(|(name, volume)| {
            volume.stored_on().is_some_and(|host| host != node)
                && volume.disposition == VolumeDisposition::Keep
                && !operation.volumes.contains_key(*name)
                && spec.is_none_or(|spec| declares(spec, name))
        });
        match left {
            Some((name, volume)) => Err(Refused::LacksVolume {
                volume: Box::new(volume_id(id, name)),
                host: stored_name(self, volume.node),
                node: host.name.clone(),
            }),
            None => self.check_shares_on(id, Some(node)),
        }
    }

    /// Anyone who has a repository's password can write its contents, so they get the checks of a spec.
    pub(super) fn check_download(&self, id: &VmId, download: &Download) -> Result<(), Refused> {
        self.usable_repository(id.tenant(), &download.backup.repository)?;
        let volumes =
            download.volumes.iter().map(|(name, copy)| Disk::new(name.as_str(), &copy.image, copy.size_mib));
        let spec = Definition { disks: volumes.collect(), ..Definition::minimal(1, 128) };
        let is_valid = StoredBackup::is_id(&download.backup.id)
            && spec.has_volumes()
            && spec.validate().is_ok()
            && Feature::of_spec(&spec).all(|feature| self.has(feature));
        if is_valid { Ok(()) } else { Err(Refused::InvalidBackup) }
    }

    pub(super) fn plan_restore(&self, operation: Operation, node: NodeId) -> Result<Operation, Rejection> {
        let id = &operation.vm;
        let host = self.data_host(id, node)?;
        let vm = self.vms.get(id);
        if let Some(lost) = vm.and_then(|vm| self.nodes.get(&self.may_run_on_lost_host(vm)?)) {
            return Err(Refused::MayRun { vm: id.clone(), node: lost.name.clone() }.into());
        }
        if self.volumes_of(id).all(|(_, volume)| volume.stored_on() != Some(node)) {
            // A VM with RBD volumes need not run on the host that restores them.
            let is_in_ceph = self.volumes_of(id).any(|(_, volume)| volume.rbd.is_some());
            let admits = if is_in_ceph { Ok(()) } else { host::admits(host) };
            let fits = admits.and_then(|()| vm.map_or(Ok(()), |vm| host::meets_target(self, vm, host)));
            fits.map_err(|reason| Refused::Host {
                vm: id.clone(),
                node: host.name.clone(),
                reason: Box::new(reason),
            })?;
        }
        let volumes = self.restored_images(id, node, &operation.volumes)?;
        self.check_complete(&operation, node)?;
        // A restore settles all rival images, so it must replace each of them.
        if self.rivals_of(id).any(|(name, _)| !volumes.contains_key(name)) {
            return Err(Refused::Blocked { vm: id.clone() }.into());
        }
        let operation = Operation { volumes, ..operation };
        let replaced: u64 = self.replaced_images(&operation).values().map(|image| image.size_mib).sum();
        if replaced > 0 {
            self.check_snapshot_count(&operation.vm)?;
        }
        // The replaced images may exceed the limits once. Otherwise a full quota would prevent every restore.
        self.check_space(&operation, operation.size_mib().saturating_sub(replaced), 0)?;
        Ok(operation)
    }

    /// The volumes that a VM has after a restore on `node`. An existing volume keeps its file name and its size.
    pub(crate) fn restored_images(
        &self,
        id: &VmId,
        node: NodeId,
        stored: &Images,
    ) -> Result<Images, Rejection> {
        let spec = self.target_spec_of(id);
        if spec.is_some_and(|spec| managed(spec).all(|(name, _)| !stored.contains_key(&name))) {
            let volumes = stored.keys().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            return Err(Refused::OtherVolumes { vm: id.clone(), volumes }.into());
        }
        let mut images = stored.clone();
        // A copy must not choose a path of the host, nor bring back one that the VM has released.
        for (name, _) in stored.iter().filter(|(_, volume)| volume.backing().is_in_place()) {
            match spec {
                Some(spec) if !declares(spec, name) => drop(images.remove(name)),
                None if self.volume_record(id, name).is_none_or(|record| record.node != node) => {
                    return Err(VolumeRejection::NeedsPath { id: volume_id(id, name) }.into());
                }
                _ => {}
            }
        }
        for (name, restored) in &mut images {
            if let Some(wanted) = spec.and_then(|spec| spec.volume(name)) {
                if !matches!(wanted.kind, VolumeKind::Local | VolumeKind::Rbd) {
                    return Err(VolumeRejection::IsLocal { id: volume_id(id, name) }.into());
                }
                restored.image = wanted.image();
                restored.size_mib = restored.size_mib.max(wanted.counted_mib());
            }
            if let Some(record) = self.volume_record(id, name) {
                if record.disposition == VolumeDisposition::Delete
                    && record.stored_on().is_none_or(|host| host == node)
                {
                    return Err(VolumeRejection::Going { id: volume_id(id, name) }.into());
                }
                let size_mib = restored.size_mib.max(record.size_mib);
                *restored = Image { size_mib, ..record.to_image() };
            }
            if stored
                .get(name)
                .is_some_and(|volume| volume.backing().is_directory() != restored.backing().is_directory())
            {
                return Err(VolumeRejection::OtherForm { id: volume_id(id, name) }.into());
            }
            let recorded = self.volumes_of(id).map(|(other, record)| (other.clone(), record.image.clone()));
            let declared = spec.into_iter().flat_map(Definition::storage);
            let mut others =
                declared.filter_map(|volume| Some((volume.volume_name()?, volume.image()))).chain(recorded);
            if let Some((owner, image)) =
                others.find(|(other, image)| other != name && *image == restored.image)
            {
                return Err(VolumeRejection::ImageTaken { image, owner: volume_id(id, &owner) }.into());
            }
        }
        Ok(images)
    }

    /// The images that a restore replaces, and keeps as a snapshot.
    pub fn replaced_images(&self, operation: &Operation) -> Images {
        let replaced = self.volumes_of(&operation.vm).filter(|(name, volume)| {
            !operation.is_undo
                && volume.stored_on().is_none_or(|host| Some(host) == operation.node)
                && volume.made == Creation::Created
                && operation.volumes.contains_key(*name)
        });
        replaced.map(|(name, volume)| (name.clone(), volume.to_image())).collect()
    }

    /// Whether the operation is a committed restore that a user may end.
    pub fn is_stuck(&self, operation: &Operation) -> bool {
        self.has(Feature::RestoreChecks)
            && operation.is_restore()
            && operation.phase == OperationPhase::Installing
            && operation.error.is_some()
            && operation.end.is_none()
    }

    /// The operation that returns a VM from its stuck restore to the data that this has kept, if its host can do that.
    pub(crate) fn plan_undo(&self, id: &VmId) -> Option<Operation> {
        let stuck = self.data.operations.get(id).filter(|open| self.is_stuck(open))?;
        let OperationKind::Restore { kept: Some(name), .. } = &stuck.kind else { return None };
        let snapshot = self.data.snapshot(id, name)?;
        let is_local = self.volumes_of(id).all(|(_, volume)| volume.rbd.is_none());
        let kind = OperationKind::Restore { kept: None, generation: None };
        (is_local && self.host_has(snapshot.node, Feature::RestoreChecks)).then(|| Operation {
            phase: OperationPhase::Installing,
            node: Some(snapshot.node),
            volumes: snapshot.volumes.clone(),
            identities: snapshot.identities.clone(),
            is_undo: true,
            ..self.new_operation(id, kind, CopySource::Snapshot { name: name.clone() })
        })
    }

    /// The operation's error, and for a stuck restore what a user can do.
    pub fn explained_error(&self, operation: &Operation) -> Option<String> {
        let error = operation.error.clone()?;
        if !self.is_stuck(operation) {
            return Some(error);
        }
        let result =
            if self.plan_undo(&operation.vm).is_some() { "returns to the earlier data" } else { "ends it" };
        Some(format!(
            "{error}; the restore continues once that is fixed, and `blixard operation cancel {}` {result}",
            operation.id
        ))
    }
}
