//! Gives data its identity, and lets an operator decide on which data a VM starts.

use std::collections::BTreeMap;

use blixard_model::{NodeId, VmId, VolumeId};

use crate::apply::ApplyContext;
use crate::data::state::{DataId, Hold, Images, declares};
use crate::model::command::{DataChoice, Deploy, VmDefinition};
use crate::model::rejection::{DataRejection as Refused, Rejection};
use crate::model::{ClusterState, DataChange, Feature, Volume, VolumeDisposition};

impl ClusterState {
    /// Runs once, when version 11 becomes active.
    pub(crate) fn identify_original_data(&mut self) {
        let Some(cluster) = self.identity.map(|identity| identity.cluster) else { return };
        let all = |id: &VmId, images: &Images| {
            images.keys().map(|name| (name.clone(), DataId::original(cluster, id))).collect()
        };
        for (id, volumes) in &mut self.volumes {
            for volume in volumes.values_mut() {
                volume.identity = Some(DataId::original(cluster, id));
            }
        }
        for (id, snapshots) in &mut self.data.snapshots {
            for snapshot in snapshots.values_mut() {
                snapshot.identities = all(id, &snapshot.volumes);
            }
        }
        for (id, operation) in &mut self.data.operations {
            operation.identities = all(id, &operation.volumes);
        }
    }

    /// Stores what a deployment says about the data of its VMs.
    pub(crate) fn set_data_settings(&mut self, deploy: &Deploy, context: ApplyContext) {
        let data = &deploy.rollout.data;
        let workloads = deploy.workloads();
        for VmDefinition { vm: id, spec, .. } in &deploy.vms {
            match workloads.get(id).and_then(|workload| data.settings.get(*workload)) {
                Some(settings) => {
                    // The ingress stores these once for a whole group.
                    let mut settings = settings.clone();
                    settings.http.clear();
                    self.data.settings.insert(id.clone(), settings)
                }
                None => self.data.settings.remove(id),
            };
            self.data.displaced.retain(|old, _| old.vm != *id || !declares(spec, &old.name));
            match data.foreign_backups.get(id) {
                _ if self.volumes.contains_key(id) => {}
                Some(taken) => self.hold(id, Hold::ForeignBackup(*taken), context),
                None => drop(self.data.holds.remove(id)),
            }
        }
        self.data.displaced.extend(data.displaced.clone());
    }

    pub(super) fn hold(&mut self, id: &VmId, hold: Hold, context: ApplyContext) {
        if self.data.holds.insert(id.clone(), hold).is_none() {
            self.note_data(id, DataChange::Held, context);
        }
    }

    /// Stops the VMs whose data awaits a decision, and drops the records whose data is gone.
    pub(crate) fn settle_holds(&mut self, context: ApplyContext) {
        let volumes_of = |id: &VmId| self.volumes.get(id).into_iter().flatten();
        self.data.displaced.retain(|old, _| volumes_of(&old.vm).any(|(name, _)| *name == old.name));
        self.data
            .found
            .retain(|(id, instance)| volumes_of(id).any(|(_, volume)| volume.instance == *instance));
        self.data.holds.retain(|id, hold| match hold {
            Hold::ForeignBackup(_) => self.vms.contains_key(id),
            Hold::InterruptedRestore | Hold::UnfinishedUpdate(_) | Hold::FoundAs(_) => {
                self.volumes.contains_key(id)
            }
        });
        let held =
            self.data.holds.keys().chain(self.abandoned.keys()).filter(|id| self.awaits_data_choice(id));
        for id in held.cloned().collect::<Vec<_>>() {
            self.stop_for_operation(&id, context);
        }
    }

    pub(super) fn choose_data(
        &mut self,
        id: &VmId,
        choice: DataChoice,
        context: ApplyContext,
    ) -> Result<(), Rejection> {
        let is_open = self.blocker_needing_choice(id).is_some()
            && match choice {
                DataChoice::Empty => !self.volumes.contains_key(id),
                DataChoice::Current => self.volumes.contains_key(id),
                DataChoice::Node(node) => self.rivals_of(id).any(|(_, image)| image.node == node),
            };
        if !is_open {
            return Err(Refused::NoChoice { vm: id.clone() }.into());
        }
        if let DataChoice::Node(node) = choice {
            if self.is_placed(id) || self.data.operations.contains_key(id) {
                return Err(Refused::Changing { vm: id.clone() }.into());
            }
            self.adopt_rivals(id, node, context);
        }
        self.clear_hold(id);
        if let Some(vm) = self.vms.get_mut(id) {
            vm.reset_failures();
        }
        self.note_data(id, DataChange::Chosen, context);
        Ok(())
    }

    /// Makes the rival images on a host the VM's volumes, and abandons the volumes that they replace or that are elsewhere.
    fn adopt_rivals(&mut self, id: &VmId, node: NodeId, context: ApplyContext) {
        let rivals: BTreeMap<_, _> =
            self.rivals_of(id).filter(|(_, image)| image.node == node).cloned().collect();
        self.drop_abandoned(|owner, name, image| owner == id && rivals.get(name) == Some(image));
        let replaced = self
            .volumes_of(id)
            .filter(|(name, volume)| volume.stored_on() != Some(node) || rivals.contains_key(*name));
        self.abandon(id, &replaced.map(|(name, _)| name.clone()).collect::<Vec<_>>(), context);
        let adopted = rivals
            .into_iter()
            .map(|(name, image)| (name, Volume { disposition: VolumeDisposition::Keep, ..image }));
        self.volumes.entry(id.clone()).or_default().extend(adopted);
        self.data.share_hosts.remove(id);
    }

    /// Records that an operator has decided. The images that were not chosen stay as abandoned ones.
    pub(super) fn clear_hold(&mut self, id: &VmId) {
        self.data.holds.remove(id);
        for (_, image) in self.abandoned.get_mut(id).into_iter().flatten() {
            if image.disposition == VolumeDisposition::Rival {
                image.disposition = VolumeDisposition::Keep;
            }
        }
    }

    /// An imported disk is other data, whose backups must not expire the last one of the data that it replaces.
    pub(super) fn record_import(&mut self, node: NodeId, volume: &VolumeId, context: ApplyContext) {
        let identity = self.new_identity(&volume.vm);
        let record = self.volume_record_mut(&volume.vm, &volume.name);
        if let Some(record) = record.filter(|record| record.stored_on() == Some(node)) {
            record.before_import = record.before_import.or(record.identity);
            record.identity = identity;
            self.note_data(&volume.vm, DataChange::Imported { volume: volume.name.clone() }, context);
            // A revert would undo the import.
            if self.has(Feature::AutoRollbackData) && !self.data.operations.contains_key(&volume.vm) {
                self.supersede_trial(&volume.vm);
            }
        }
    }
}
