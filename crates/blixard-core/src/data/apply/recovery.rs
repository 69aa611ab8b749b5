//! A recovered cluster knows an earlier time than its hosts' disks do. It must neither repeat old work on them, nor start a
//! VM on an image that a newer one has replaced.

use blixard_model::{Epoch, NodeId, VmId, VolumeId, VolumeName};

use crate::apply::ApplyContext;
use crate::data::state::{FoundVolume, Hold, Operation, OperationKind, Rename};
use crate::model::{ClusterState, Creation, DataChange, Files, Volume, VolumeDisposition, floor_of};

impl ClusterState {
    /// Ends the operations, trials and deletions that may have been completed since.
    pub(crate) fn end_open_work(&mut self, context: ApplyContext) {
        for id in self.data.trials.keys().cloned().collect::<Vec<_>>() {
            self.abandon_trial(&id, context);
        }
        // A rename names the exact instances, so a host that has done it does nothing.
        let open = self.data.operations.values().filter(|open| !open.is_rename());
        for operation in open.cloned().collect::<Vec<_>>() {
            if operation.is_restore() && operation.is_committed() {
                self.hold(&operation.vm, Hold::InterruptedRestore, context);
            }
            self.cancel_operation(&operation.vm, "the cluster was recovered", context);
        }
        // The directory may belong to a later VM of the same name.
        let discarded = self.vms.iter().filter(|(_, vm)| {
            vm.files == Files::Discard && self.target_spec(vm).is_some_and(|spec| !spec.isolated)
        });
        for id in discarded.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            if let Some(vm) = self.vms.get_mut(&id) {
                vm.files = Files::Keep;
            }
            if !self.is_placed(&id) {
                self.forget(&id, context);
            }
        }
    }

    /// Records the images from before the recovery that the state lacks.
    pub(super) fn record_inventory(&mut self, node: NodeId, images: &[FoundVolume], context: ApplyContext) {
        let floor = Epoch(floor_of(self.incarnation()));
        for found in images.iter().filter(|found| found.image.instance <= floor) {
            if !self.is_known_image(node, &found.volume, found.image.instance) {
                self.record_found(node, found, context);
                self.hold_earlier_names(found, context);
            }
        }
    }

    fn hold_earlier_names(&mut self, found: &FoundVolume, context: ApplyContext) {
        let FoundVolume { volume: VolumeId { vm, .. }, identity, .. } = found;
        let has_same_data = |other: &&VmId| {
            self.volumes_of(other).any(|(_, volume)| identity.is_some() && volume.identity == *identity)
        };
        let others = self.volumes.keys().filter(|other| *other != vm && other.tenant() == vm.tenant());
        for other in others.filter(has_same_data).cloned().collect::<Vec<_>>() {
            self.hold(&other, Hold::FoundAs(vm.clone()), context);
        }
    }

    fn is_known_image(&self, node: NodeId, volume: &VolumeId, instance: Epoch) -> bool {
        let is_same_image = |name: &VolumeName, record: &Volume| {
            (name, record.node, record.instance) == (&volume.name, node, instance)
        };
        let is_source = |operation: &Operation| match &operation.kind {
            OperationKind::Rename(Rename { from, volumes }) => {
                *from == volume.vm
                    && volumes.values().any(|(name, epoch)| (name, *epoch) == (&volume.name, instance))
            }
            _ => false,
        };
        // The copy of a move that the recovery has ended is recorded as begun, although it may have been committed.
        let is_open =
            |record: &Volume| (record.made, record.disposition) == (Creation::Begun, VolumeDisposition::Keep);
        self.volumes_of(&volume.vm).any(|(name, record)| is_same_image(name, record))
            || self
                .images_of(&volume.vm)
                .any(|(name, record)| is_same_image(name, record) && !is_open(record))
            || self.data.operations.values().any(is_source)
    }

    fn record_found(&mut self, node: NodeId, found: &FoundVolume, context: ApplyContext) {
        let FoundVolume { volume: VolumeId { vm: id, name }, image, identity } = found;
        self.drop_abandoned(|owner, known, record| {
            (owner, known, record.node, record.instance) == (id, name, node, image.instance)
        });
        let floor = Epoch(floor_of(self.incarnation()));
        let current = self.volume_record(id, name);
        let is_older = current.is_some_and(|record| {
            image.instance < record.instance
                && record.instance <= floor
                && !self.data.found.contains(&(id.clone(), record.instance))
        });
        let is_only = current.is_none()
            && self.data_owner(id) == id
            && self
                .volumes_of(id)
                .all(|(_, record)| record.stored_on() == Some(node) && record.image != image.image);
        let record = Volume {
            disposition: if is_older || is_only { VolumeDisposition::Keep } else { VolumeDisposition::Rival },
            identity: identity.or_else(|| self.new_identity(id)),
            ..Volume::new(node, image.clone(), Creation::Created)
        };
        if is_only {
            self.data.found.insert((id.clone(), image.instance));
            self.volumes.entry(id.clone()).or_default().insert(name.clone(), record);
        } else {
            self.abandoned.entry(id.clone()).or_default().push((name.clone(), record));
        }
        self.note_data(id, DataChange::Found { volume: name.clone() }, context);
    }
}
