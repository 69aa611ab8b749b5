//! Volumes: a placement reserves one, its host creates it, a deployment grows it, and only an operator removes it.

use std::collections::BTreeMap;
use std::fmt;

use blixard_types::spec::VolumeKind;
use blixard_types::{Epoch, GenerationNumber, NodeId, Spec, VmId, VolumeId, VolumeName};

use super::ApplyContext;
use super::lifecycle::reset_for_retry;
use super::task::await_schedule;
use crate::model::command::{Outcome, VmDefinition, VolumeCommand};
use crate::model::rejection::{Rejection, VolumeRejection as Refused};
use crate::model::{
    ClusterState, Creation, EventKind, Feature, Phase, PinReason, Run, Unplaced, Vm, Volume,
    VolumeDisposition,
};

/// A volume that is larger than its flake specifies, for example after a reverted commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OversizedVolume {
    pub id: VolumeId,
    pub size_mib: u64,
    /// The volume size that the VM's spec requests, in MiB.
    pub wanted_mib: u64,
}

impl fmt::Display for OversizedVolume {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, size_mib, wanted_mib } = self;
        write!(
            out,
            "volume {id} stays at {size_mib} MiB although the flake specifies {wanted_mib} MiB: volumes do \
             not shrink"
        )
    }
}

fn named(vm: &VmId, name: &VolumeName) -> VolumeId {
    VolumeId { vm: vm.clone(), name: name.clone() }
}

impl ClusterState {
    pub(super) fn change_volume(
        &mut self,
        command: &VolumeCommand,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        match command {
            VolumeCommand::Delete { volume, instance } => self.delete_volume(volume, *instance, context),
            VolumeCommand::Forget { vm, volume } => self.forget_volumes(vm, volume.as_ref(), context),
        }
    }

    /// Rejects a deployment that would lose the data of an existing volume.
    pub(super) fn check_volumes(&self, vms: &[VmDefinition]) -> Result<(), Rejection> {
        for VmDefinition { vm, spec, .. } in vms {
            let Some(records) = self.volumes.get(vm) else { continue };
            for volume in &spec.volumes {
                let Some(name) = volume.volume_name() else { continue };
                let id = named(vm, &name);
                let same_image = |(other, record): &(&VolumeName, &Volume)| {
                    **other != name && record.image == volume.image
                };
                if let Some((other, _)) = records.iter().find(same_image) {
                    let (image, owner) = (volume.image.clone(), named(vm, other));
                    return Err(Refused::ImageTaken { image, owner }.into());
                }
                let Some(record) = records.get(&name) else { continue };
                if volume.kind != VolumeKind::Local {
                    return Err(Refused::IsLocal { id }.into());
                }
                if volume.image != record.image {
                    let image = record.image.clone();
                    return Err(Refused::OtherImage { id, image }.into());
                }
            }
            self.check_together(vm, spec)?;
        }
        Ok(())
    }

    /// The volumes that stay larger than the spec, because volumes are never truncated.
    pub fn oversized_volumes(&self, vm: &VmId, spec: &Spec) -> Vec<OversizedVolume> {
        let kept = |(name, wanted, record): (VolumeName, &blixard_types::spec::Volume, Option<&Volume>)| {
            let (size_mib, wanted_mib) = (record?.size_mib, wanted.size_mib);
            (wanted_mib < size_mib).then(|| OversizedVolume { id: named(vm, &name), size_mib, wanted_mib })
        };
        self.local_volumes(vm, spec).filter_map(kept).collect()
    }

    fn check_together(&self, vm: &VmId, spec: &Spec) -> Result<(), Rejection> {
        let recorded =
            self.local_volumes(vm, spec).filter_map(|(name, _, record)| Some((name, record?.node)));
        let mut first: Option<(VolumeName, NodeId)> = None;
        for (name, node) in recorded {
            match &first {
                None => first = Some((name, node)),
                Some((other, elsewhere)) if *elsewhere != node => {
                    let (vm, other, elsewhere) = (vm.clone(), other.clone(), *elsewhere);
                    return Err(Refused::Apart { vm, one: name, node, other, elsewhere }.into());
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Grows a VM's volume records to its spec. The host resizes the images at the next start.
    pub(super) fn grow_volumes(&mut self, vm: &VmId, spec: &Spec) {
        let Some(records) = self.volumes.get_mut(vm) else { return };
        for (name, volume) in spec.volumes_of(VolumeKind::Local) {
            if let Some(record) = records.get_mut(&name) {
                record.size_mib = record.size_mib.max(volume.size_mib);
            }
        }
    }

    /// Checks that a host has the VM's local and shared volumes.
    pub(super) fn check_pin(&self, id: &VmId, vm: &Vm, node: NodeId) -> Result<(), Rejection> {
        let spec = self.target_spec(vm).ok_or_else(|| Rejection::UnknownVm { vm: id.clone() })?;
        if let Some(name) = self.volume_being_deleted(id, spec) {
            return Err(Refused::Going { id: named(id, &name) }.into());
        }
        let session = self.nodes.get(&node).and_then(|host| host.session.as_ref());
        for (name, _) in spec.volumes_of(VolumeKind::Shared) {
            if session.is_none_or(|session| !session.facts.shared.contains_key(&name)) {
                return Err(Refused::NotShared { node, name }.into());
            }
        }
        let Some(pin) = self.pin(id, vm, spec).filter(|pin| pin.node != node) else { return Ok(()) };
        let host = pin.node;
        let Some(name) = pin.volumes.into_iter().next() else { return Ok(()) };
        Err(match pin.hold {
            PinReason::Has => Refused::Elsewhere { id: named(id, &name), host, node }.into(),
            PinReason::MayWrite => Refused::MayBeWritten { host, name }.into(),
        })
    }

    /// Fails if a lost host may still write to one of the VM's shared volumes.
    pub(super) fn check_no_lost_writer(&self, id: &VmId) -> Result<(), Rejection> {
        let written = self.vms.get(id).and_then(|vm| self.lost_writer(vm, self.target_spec(vm)?));
        match written.and_then(|(host, names)| Some((host, names.into_iter().next()?))) {
            Some((host, name)) => Err(Refused::MayBeWritten { host, name }.into()),
            None => Ok(()),
        }
    }

    /// Reserves the VM's new local volumes on the host of this placement.
    pub(super) fn reserve_volumes(&mut self, id: &VmId, node: NodeId, epoch: Epoch) {
        let spec = self.vms.get(id).and_then(|vm| self.target_spec(vm));
        let Some(spec) = spec else { return };
        let new: Vec<(VolumeName, Volume)> = self
            .local_volumes(id, spec)
            .filter(|(_, _, record)| record.is_none())
            .map(|(name, wanted, _)| {
                let (size_mib, image) = (wanted.size_mib, wanted.image.clone());
                let (made, disposition) = (Creation::Reserved, VolumeDisposition::Keep);
                (name, Volume { node, instance: epoch, size_mib, image, made, disposition })
            })
            .collect();
        if !new.is_empty() {
            self.volumes.entry(id.clone()).or_default().extend(new);
        }
    }

    /// Releases the volume reservations of a placement that ended before anything ran, so that they do not pin the VM
    /// to a host that may never create them. A host reports `Starting` before it creates anything, and a host failure
    /// means that the VM did not run.
    pub(super) fn release_reserved_volumes(&mut self, id: &VmId, epoch: Epoch, why: &Unplaced) {
        let run = self.vms.get(id).map(|vm| &vm.run);
        let idle = matches!(run, Some(Run::Placed { phase: Phase::Assigned | Phase::Fetching { .. }, .. }));
        if !idle && !matches!(why, Unplaced::Failed { host_failed: true, .. }) {
            return;
        }
        let Some(records) = self.volumes.get_mut(id) else { return };
        records.retain(|_, record| (record.made, record.instance) != (Creation::Reserved, epoch));
        if records.is_empty() {
            self.volumes.remove(id);
        }
    }

    /// Marks reserved volumes as possibly created, when a start is interrupted by another generation or a daemon
    /// restart. The VM may have written data by then, so the images are kept.
    pub(super) fn mark_volumes_begun(&mut self, id: &VmId) {
        let records = self.volumes.get_mut(id).into_iter().flat_map(BTreeMap::values_mut);
        for record in records.filter(|record| record.made == Creation::Reserved) {
            record.made = Creation::Begun;
        }
    }

    /// Records that the volumes of a running VM now exist on its host.
    pub(super) fn mark_volumes_created(&mut self, id: &VmId, node: NodeId, generation: GenerationNumber) {
        let spec = self.vms.get(id).and_then(|vm| vm.generations.get(&generation));
        let Some(spec) = spec.and_then(|generation| self.specs.get(&generation.spec)) else { return };
        let Some(records) = self.volumes.get_mut(id) else { return };
        for (name, _) in spec.volumes_of(VolumeKind::Local) {
            if let Some(record) = records.get_mut(&name).filter(|record| record.node == node) {
                record.made = Creation::Created;
            }
        }
    }

    /// Checks that a volume may be deleted. An abandoned volume must be identified by its instance number.
    ///
    /// # Errors
    /// Fails if the volume does not exist, or if its VM must be stopped first.
    pub fn check_volume_deletion(
        &self,
        id: &VolumeId,
        instance: Option<Epoch>,
    ) -> Result<&Volume, Rejection> {
        let record = self.volumes.get(&id.vm).and_then(|records| records.get(&id.name));
        let Some(record) =
            record.filter(|record| instance.is_none_or(|instance| instance == record.instance))
        else {
            return self.find_abandoned(id, instance).map_err(Rejection::from);
        };
        let placed = self.uses(&id.vm, &id.name);
        let wanted = self.vms.get(&id.vm).filter(|vm| vm.wanted()).and_then(|vm| self.target_spec(vm));
        let wanted = wanted.is_some_and(|spec| spec.volumes.iter().any(|one| one.name == id.name.as_str()));
        if placed || wanted {
            return Err(Refused::InUse { id: id.clone(), placed }.into());
        }
        Ok(record)
    }

    /// Finds an abandoned volume: a disk image that remains on a host but that the VM no longer uses.
    fn find_abandoned(&self, id: &VolumeId, instance: Option<Epoch>) -> Result<&Volume, Refused> {
        let abandoned = self.abandoned.get(&id.vm).into_iter().flatten();
        let mut left = abandoned.filter(|(name, _)| *name == id.name).map(|(_, image)| image);
        let id = id.clone();
        match instance {
            Some(instance) => left.find(|image| image.instance == instance).ok_or(Refused::Unknown { id }),
            None => Err(match left.next() {
                Some(image) => Refused::Abandoned { id, instance: image.instance },
                None => Refused::Unknown { id },
            }),
        }
    }

    fn delete_volume(
        &mut self,
        id: &VolumeId,
        instance: Option<Epoch>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let Volume { instance, disposition, .. } = *self.check_volume_deletion(id, instance)?;
        if disposition == VolumeDisposition::Delete {
            return Ok(Outcome::Unchanged);
        }
        let is_meant =
            |(name, image): &(&VolumeName, &mut Volume)| **name == id.name && image.instance == instance;
        let node = self.images_of_mut(&id.vm).find(is_meant).map(|(_, image)| {
            image.disposition = VolumeDisposition::Delete;
            image.node
        });
        if let Some(node) = node {
            let (vm, volume) = (id.vm.clone(), id.name.clone());
            self.note(context, EventKind::VolumeDeletionRequested { vm, volume, node });
        }
        Ok(context.changed())
    }

    /// The current and abandoned volumes of a VM.
    fn images_of_mut(&mut self, id: &VmId) -> impl Iterator<Item = (&VolumeName, &mut Volume)> {
        let abandoned = self.abandoned.get_mut(id).into_iter().flatten();
        let volumes = self.volumes.get_mut(id).into_iter().flatten();
        volumes.chain(abandoned.map(|(name, image)| (&*name, image)))
    }

    /// Marks the volumes that a deleted VM has on other hosts for deletion.
    pub(super) fn discard_volumes(&mut self, id: &VmId, context: ApplyContext) {
        let mut going = Vec::new();
        for (name, image) in
            self.images_of_mut(id).filter(|(_, image)| image.disposition == VolumeDisposition::Keep)
        {
            image.disposition = VolumeDisposition::Delete;
            going.push((name.clone(), image.node));
        }
        if self.volumes.get(id).is_some_and(BTreeMap::is_empty) {
            self.volumes.remove(id);
        }
        for (volume, node) in going {
            self.note(context, EventKind::VolumeDeletionRequested { vm: id.clone(), volume, node });
        }
    }

    /// Records that a host has deleted a volume as requested.
    pub(super) fn volume_gone(
        &mut self,
        id: &VmId,
        volume: &VolumeName,
        node: NodeId,
        instance: Epoch,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let told = |image: &Volume| {
            (image.node, image.instance, image.disposition) == (node, instance, VolumeDisposition::Delete)
        };
        if self.volumes.get(id).and_then(|records| records.get(volume)).is_some_and(told) {
            self.take_volumes(id, std::slice::from_ref(volume));
        } else if !self.drop_abandoned(|of, name, image| (of, name) == (id, volume) && told(image)) {
            return Err(Rejection::OtherEpoch { vm: id.clone(), node, epoch: instance });
        }
        self.note(context, EventKind::VolumeDeleted { vm: id.clone(), volume: volume.clone(), node });
        Ok(context.changed())
    }

    /// Removes these volumes of a VM from the cluster state, and returns their records.
    fn take_volumes(&mut self, id: &VmId, names: &[VolumeName]) -> Vec<(VolumeName, Volume)> {
        let Some(records) = self.volumes.get_mut(id) else { return Vec::new() };
        let taken = names.iter().filter_map(|name| records.remove_entry(name)).collect();
        if records.is_empty() {
            self.volumes.remove(id);
        }
        taken
    }

    /// Removes the abandoned volumes that match `gone`. Returns whether there were any.
    pub(super) fn drop_abandoned(&mut self, gone: impl Fn(&VmId, &VolumeName, &Volume) -> bool) -> bool {
        let mut any = false;
        self.abandoned.retain(|id, images| {
            let before = images.len();
            images.retain(|(name, image)| !gone(id, name, image));
            any |= images.len() < before;
            !images.is_empty()
        });
        any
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
        if let Some((node, epoch)) = self.placement_ended_by_forget(id)
            && abandoned.keys().any(|name| self.uses(id, name))
        {
            self.end(id, epoch, Unplaced::Lost { node }, context);
        }
        for (volume, node) in &abandoned {
            let (vm, volume, node) = (id.clone(), volume.clone(), *node);
            self.note(context, EventKind::VolumeForgotten { vm, volume, node });
        }
        let names: Vec<VolumeName> = abandoned.into_keys().collect();
        let recorded = |name: &VolumeName| self.volumes_of(id).any(|(known, _)| known == name);
        let shared = names.iter().any(|name| !recorded(name));
        let taken = self.take_volumes(id, &names);
        if !taken.is_empty() {
            self.abandoned.entry(id.clone()).or_default().extend(taken);
        }
        if let Some(vm) = self.vms.get_mut(id) {
            reset_for_retry(vm);
            await_schedule(vm);
            if shared && matches!(vm.run, Run::Unplaced { why: Unplaced::Lost { .. } }) {
                vm.run = Run::Unplaced { why: Unplaced::Stopped };
            }
        }
        self.track_request(id, context);
        Ok(context.changed())
    }

    /// The volumes that `volume forget` would abandon, with their hosts.
    ///
    /// # Errors
    /// Fails if there are none, or if the VM is placed with one of them.
    pub fn volumes_to_abandon(
        &self,
        id: &VmId,
        only: Option<&VolumeName>,
    ) -> Result<BTreeMap<VolumeName, NodeId>, Rejection> {
        let meant = |name: &VolumeName| only.is_none_or(|only| only == name);
        let recorded = self.volumes_of(id).map(|(name, record)| (name.clone(), record.node));
        let mut found: BTreeMap<_, _> = recorded.filter(|(name, _)| meant(name)).collect();
        let vm = self.vms.get(id);
        let written = vm.and_then(|vm| self.lost_writer(vm, self.target_spec(vm)?));
        if let Some((node, volumes)) = written {
            found.extend(volumes.into_iter().filter(meant).map(|name| (name, node)));
        }
        match only {
            Some(name) if found.is_empty() => return Err(Refused::Unknown { id: named(id, name) }.into()),
            None if vm.is_none() && found.is_empty() => {
                return Err(Rejection::UnknownVm { vm: id.clone() });
            }
            None if found.is_empty() => return Err(Refused::None { vm: id.clone() }.into()),
            _ => {}
        }
        let in_use = found.keys().find(|name| self.uses(id, name));
        if let Some(name) = in_use.filter(|_| self.placement_ended_by_forget(id).is_none()) {
            return Err(Refused::InUse { id: named(id, name), placed: true }.into());
        }
        Ok(found)
    }

    /// The placement on a lost host that ends if the VM's volumes are abandoned. The VM may still be running there.
    #[must_use]
    pub fn placement_ended_by_forget(&self, id: &VmId) -> Option<(NodeId, Epoch)> {
        let vm = self.vms.get(id).filter(|_| self.has(Feature::ForgetOnLostHost))?;
        let Run::Placed { epoch, .. } = vm.run else { return None };
        Some((self.may_run_on_lost_host(vm)?, epoch))
    }
}
