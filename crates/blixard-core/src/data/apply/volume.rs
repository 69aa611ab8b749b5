//! Volumes: a placement reserves one, its host creates it, a deployment grows it, and only an operator removes it.

use std::collections::BTreeMap;

use blixard_model::codec::HasBacking as _;
use blixard_model::{Definition, Epoch, GenerationNumber, NodeId, VmId, VolumeId, VolumeName};

use crate::apply::ApplyContext;
use crate::data::state::Image;
use crate::model::command::{Outcome, VolumeCommand};
use crate::model::rejection::{DataRejection, Rejection};
use crate::model::{
    ClusterState, Creation, DataChange, Desired, EventKind, Feature, LastUse, Phase, Run, Unplaced, Volume,
    VolumeDisposition, managed,
};
use crate::task::apply::await_schedule;
use crate::vm::apply::reset_for_retry;

impl ClusterState {
    pub(crate) fn change_volume(
        &mut self,
        command: &VolumeCommand,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        match command {
            VolumeCommand::Delete { volume, instance } => self.delete_volume(volume, *instance, context),
            VolumeCommand::Forget { vm, volume } => self.forget_volumes(vm, volume.as_ref(), context),
        }
    }

    /// Grows a VM's volume records to its spec. The host resizes the images at the next start.
    pub(crate) fn grow_volumes(&mut self, vm: &VmId, spec: &Definition) {
        let Some(records) = self.volumes.get_mut(vm) else { return };
        for (name, volume) in managed(spec) {
            if let Some(record) = records.get_mut(&name) {
                record.size_mib = record.size_mib.max(volume.counted_mib());
            }
        }
    }

    /// Grows the record of a volume whose host has found it nearly full at `size_mib`.
    pub(crate) fn grow_filling_volume(
        &mut self,
        id: &VmId,
        node: NodeId,
        size_mib: u64,
        context: ApplyContext,
    ) -> Result<(), DataRejection> {
        let (volume, record) = self.growing_volume(id).ok_or(DataRejection::Outdated)?;
        if record.size_mib != size_mib || self.placed_on(id) != Some(node) {
            return Err(DataRejection::Outdated);
        }
        let size_mib = self.next_size_mib(id, record).ok_or(DataRejection::Outdated)?;
        if let Some(record) = self.volume_record_mut(id, &volume) {
            record.size_mib = size_mib;
        }
        self.note_data(id, DataChange::Grown { volume, size_mib }, context);
        Ok(())
    }

    /// Stops the VM if its share has grown beyond the tenant's quota, because a directory has no size that would refuse a write.
    pub(crate) fn record_share_size(
        &mut self,
        id: &VolumeId,
        node: NodeId,
        size_mib: u64,
        files: u64,
        context: ApplyContext,
    ) -> Result<(), DataRejection> {
        /// The size of the largest volume, so that no sum overflows.
        const SIZE_MAX_MIB: u64 = 1 << 30;
        let is_supported = self.has(Feature::MeasuredShares);
        let record = self.volume_record_mut(&id.vm, &id.name);
        let share =
            record.filter(|record| is_supported && record.node == node && record.backing().is_directory());
        let size_mib = size_mib.min(SIZE_MAX_MIB);
        let share = share.ok_or(DataRejection::Outdated)?;
        share.measured_files = Some(files);
        let before = share.measured_mib.replace(size_mib);
        let tenant = id.vm.tenant();
        let exceeded = self.disk_quota_mib(tenant).filter(|quota_mib| self.disk_use_mib(tenant) > *quota_mib);
        let is_started = self.vms.get(&id.vm).is_some_and(|vm| vm.desired == Desired::Running);
        // A restarted daemon reports any difference, and a running one only a twentieth.
        let has_grown = before.is_some_and(|before| size_mib > before + before / 20);
        if let Some(quota_mib) = exceeded
            && is_started
            && has_grown
        {
            let text = format!(
                "stopped, because its share {} has grown to {size_mib} MiB, and its tenant's disk quota is {quota_mib} MiB",
                id.name
            );
            self.note_data(&id.vm, DataChange::Warning { text }, context);
            drop(self.set_desired(&id.vm, Desired::Stopped, context));
        }
        Ok(())
    }

    /// Keeps what a later VM of this name must know about the volumes.
    pub(crate) fn record_last_use(&mut self, id: &VmId) {
        if !self.has(Feature::AutoRollbackData) {
            return;
        }
        let mut generations = self.vms.get(id).into_iter().flat_map(|vm| vm.generations.range(..=vm.target));
        let healthy = generations.rfind(|(_, generation)| generation.was_healthy());
        let Some((_, generation)) = healthy else { return };
        let mount_points = self.data.settings.get(id).map(|settings| &settings.mount_points);
        for (name, volume) in self.volumes.get_mut(id).into_iter().flatten() {
            let mount_point = mount_points.and_then(|all| all.get(name)).cloned();
            volume.last_use = Some(LastUse { runner: generation.closure.root.clone(), mount_point });
        }
    }

    /// Reserves the VM's new volumes for the host of this placement.
    pub(crate) fn reserve_volumes(&mut self, id: &VmId, node: NodeId, epoch: Epoch) {
        let records = self.volumes.get_mut(id).into_iter().flat_map(BTreeMap::values_mut);
        for record in
            records.filter(|record| record.rbd.is_some() && record.disposition == VolumeDisposition::Keep)
        {
            record.node = node;
        }
        let Some(spec) = self.target_spec_of(id) else { return };
        let new: Vec<(VolumeName, Volume)> = self
            .managed_volumes(id, spec)
            .filter(|(_, _, record)| record.is_none())
            .map(|(name, wanted, _)| {
                let image = Image { image: wanted.image(), size_mib: wanted.counted_mib(), instance: epoch };
                let record = Volume {
                    rbd: self.new_rbd_name(id, &name, epoch),
                    identity: self.new_identity(id),
                    ..Volume::new(node, image, Creation::Reserved)
                };
                (name, record)
            })
            .collect();
        if !new.is_empty() {
            self.volumes.entry(id.clone()).or_default().extend(new);
        }
    }

    /// Releases the volume reservations of a placement that ended before anything ran, so that they do not pin the VM
    /// to a host that may never create them. A host reports `Starting` before it creates anything, and a host failure
    /// means that the VM did not run.
    pub(crate) fn release_reserved_volumes(&mut self, id: &VmId, epoch: Epoch, why: &Unplaced) {
        let run = self.vms.get(id).map(|vm| &vm.run);
        let idle = matches!(run, Some(Run::Placed { phase: Phase::Assigned | Phase::Fetching { .. }, .. }));
        if !idle && !matches!(why, Unplaced::Failed { host_failed: true, .. }) {
            return;
        }
        let Some(records) = self.volumes.get_mut(id) else { return };
        records.retain(|_, record| {
            record.rbd.is_some() || (record.made, record.instance) != (Creation::Reserved, epoch)
        });
        if records.is_empty() {
            self.volumes.remove(id);
        }
    }

    /// Marks reserved volumes as possibly created, when a start is interrupted by another generation or a daemon
    /// restart. The VM may have written data by then, so the images are kept.
    pub(crate) fn mark_volumes_begun(&mut self, id: &VmId) {
        let records = self.volumes.get_mut(id).into_iter().flat_map(BTreeMap::values_mut);
        for record in records.filter(|record| record.made == Creation::Reserved) {
            record.made = Creation::Begun;
        }
    }

    /// Records that the volumes of a running VM now exist on its host.
    pub(crate) fn mark_volumes_created(&mut self, id: &VmId, node: NodeId, generation: GenerationNumber) {
        let spec = self.vms.get(id).and_then(|vm| vm.generations.get(&generation));
        let Some(spec) = spec.and_then(|generation| self.specs.get(&generation.spec)) else { return };
        let Some(records) = self.volumes.get_mut(id) else { return };
        for (name, _) in managed(spec) {
            if let Some(record) = records.get_mut(&name).filter(|record| record.node == node) {
                record.made = Creation::Created;
                record.before_import = None;
            }
        }
    }

    fn delete_volume(
        &mut self,
        id: &VolumeId,
        instance: Option<Epoch>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let found = self.check_volume_deletion(id, instance)?;
        let instance = found.instance;
        let host = self.host_for(&id.vm, &id.name, found);
        // A repeated request passes an RBD volume on, if its host has been lost.
        if (found.disposition, found.node) == (VolumeDisposition::Delete, host) {
            return Ok(Outcome::Unchanged);
        }
        let is_meant =
            |(name, image): &(&VolumeName, &mut Volume)| **name == id.name && image.instance == instance;
        let Some((_, image)) = self.images_of_mut(&id.vm).find(is_meant) else {
            return Ok(context.changed());
        };
        image.disposition = VolumeDisposition::Delete;
        image.node = host;
        let VolumeId { vm, name: volume } = id.clone();
        self.note(context, EventKind::VolumeDeletionRequested { vm, volume, node: host });
        Ok(context.changed())
    }

    /// The current and abandoned volumes of a VM.
    fn images_of_mut(&mut self, id: &VmId) -> impl Iterator<Item = (&VolumeName, &mut Volume)> {
        let abandoned = self.abandoned.get_mut(id).into_iter().flatten();
        let volumes = self.volumes.get_mut(id).into_iter().flatten();
        volumes.chain(abandoned.map(|(name, image)| (&*name, image)))
    }

    /// Marks the volumes that a deleted VM has on other hosts for deletion.
    pub(crate) fn discard_volumes(&mut self, id: &VmId, context: ApplyContext) {
        let mut deleted = Vec::new();
        let hosts: Vec<NodeId> =
            self.images_of(id).map(|(name, image)| self.host_for(id, name, image)).collect();
        let images = self.images_of_mut(id).zip(hosts);
        for ((name, image), host) in
            images.filter(|((_, image), _)| image.disposition != VolumeDisposition::Delete)
        {
            (image.disposition, image.node) = (VolumeDisposition::Delete, host);
            deleted.push((name.clone(), image.node));
        }
        if self.volumes.get(id).is_some_and(BTreeMap::is_empty) {
            self.volumes.remove(id);
        }
        for (volume, node) in deleted {
            self.note(context, EventKind::VolumeDeletionRequested { vm: id.clone(), volume, node });
        }
    }

    /// Records that a host has deleted a volume as requested.
    pub(crate) fn volume_gone(
        &mut self,
        id: &VmId,
        volume: &VolumeName,
        node: NodeId,
        instance: Epoch,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let is_requested = |image: &Volume| {
            (image.node, image.instance, image.disposition) == (node, instance, VolumeDisposition::Delete)
        };
        if self.volume_record(id, volume).is_some_and(is_requested) {
            self.take_volumes(id, std::slice::from_ref(volume));
        } else if !self
            .drop_abandoned(|owner, name, image| (owner, name) == (id, volume) && is_requested(image))
        {
            return Err(Rejection::OtherEpoch { vm: id.clone(), node, epoch: instance });
        }
        self.note(context, EventKind::VolumeDeleted { vm: id.clone(), volume: volume.clone(), node });
        Ok(context.changed())
    }

    /// Removes these volumes of a VM from the cluster state, and returns their records.
    pub(crate) fn take_volumes(&mut self, id: &VmId, names: &[VolumeName]) -> Vec<(VolumeName, Volume)> {
        let Some(records) = self.volumes.get_mut(id) else { return Vec::new() };
        let taken = names.iter().filter_map(|name| records.remove_entry(name)).collect();
        if records.is_empty() {
            self.volumes.remove(id);
        }
        taken
    }

    /// Abandons these local volumes of a VM that has no placement.
    pub(crate) fn abandon(&mut self, id: &VmId, names: &[VolumeName], context: ApplyContext) {
        for (volume, record) in self.take_volumes(id, names) {
            let event =
                EventKind::VolumeForgotten { vm: id.clone(), volume: volume.clone(), node: record.node };
            self.note(context, event);
            self.abandoned.entry(id.clone()).or_default().push((volume, record));
        }
    }

    /// Removes the abandoned volumes that match `gone`. Returns whether there were any.
    pub(crate) fn drop_abandoned(&mut self, gone: impl Fn(&VmId, &VolumeName, &Volume) -> bool) -> bool {
        let mut has_dropped = false;
        self.abandoned.retain(|id, images| {
            let before = images.len();
            images.retain(|(name, image)| !gone(id, name, image));
            has_dropped |= images.len() < before;
            !images.is_empty()
        });
        has_dropped
    }

    /// Abandons volumes, so that the VM can run again with new ones. The old disk image has another instance number, so
    /// it is never mistaken for the new volume. It uses disk space until it is deleted.
    fn forget_volumes(
        &mut self,
        id: &VmId,
        only: Option<&VolumeName>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let abandoned = self.volumes_to_abandon(id, only)?;
        if self.held_by(id).is_some_and(|open| {
            open.is_rename() && open.node.is_some_and(|node| self.data_host(id, node).is_ok())
        }) {
            return Err(DataRejection::Renaming { vm: id.clone() }.into());
        }
        if let Some((node, epoch)) = self.placement_ended_by_forget(id)
            && abandoned.keys().any(|name| self.uses(id, name))
        {
            self.end(id, epoch, Unplaced::Lost { node }, context);
        }
        for (volume, node) in &abandoned {
            let vm = id.clone();
            let volume = volume.clone();
            let node = *node;
            self.note(context, EventKind::VolumeForgotten { vm, volume, node });
        }
        let names: Vec<VolumeName> = abandoned.into_keys().collect();
        let has_shared = names.iter().any(|name| self.volume_record(id, name).is_none());
        let taken = self.take_volumes(id, &names);
        if !taken.is_empty() {
            self.abandoned.entry(id.clone()).or_default().extend(taken);
        }
        if let Some(vm) = self.vms.get_mut(id) {
            reset_for_retry(vm);
            await_schedule(vm);
            if has_shared && matches!(vm.run, Run::Unplaced { why: Unplaced::Lost { .. } }) {
                vm.run = Run::Unplaced { why: Unplaced::Stopped };
            }
        }
        self.track_request(id, context);
        Ok(context.changed())
    }
}
