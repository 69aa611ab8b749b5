//! Gives data another name: first in the state, and then through a committed operation on its host.

use std::collections::BTreeMap;

use blixard_model::{VmId, VolumeName};

use crate::apply::ApplyContext;
use crate::data::state::{CopySource, Images, Operation, OperationKind, OperationPhase, Protected, Rename};
use crate::model::{ClusterState, DataChange, Feature, VolumeDisposition, managed};

impl ClusterState {
    /// Renames the volumes that their VM's target generation knows by another name. Returns whether it took a step.
    pub(crate) fn settle_volume_names(&mut self, context: ApplyContext) -> bool {
        let waiting = self.data.lineages.keys().filter(|id| self.awaits_volume_rename(id));
        let mut has_changed = false;
        for id in waiting.cloned().collect::<Vec<_>>() {
            self.stop_for_operation(&id, context);
            if self.prepare_rename(&id, context) && !self.is_placed(&id) {
                self.rename_volumes(&id, &id, context);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Cancels the VM's operation if it can. Returns whether its data can be renamed once it has stopped.
    pub(crate) fn prepare_rename(&mut self, id: &VmId, context: ApplyContext) -> bool {
        let cancels = |open: &Operation| {
            // A committed move only waits for the VM's health.
            open.as_move().is_some() || !open.is_committed() && !open.is_trial
        };
        if self.data.operations.get(id).is_some_and(cancels) {
            self.cancel_operation(id, "a deployment renames the data", context);
        }
        !self.data.operations.contains_key(id)
            && !self.is_renaming_files(id)
            && self.rivals_of(id).next().is_none()
            && self.check_renaming_hosts(id).is_ok()
    }

    /// Gives everything that belongs to the data of `from` to `to`, which has none.
    pub(crate) fn pass_data(&mut self, from: &VmId, to: &VmId, context: ApplyContext) {
        let mut spans = self.backup_series(from);
        for span in &mut spans {
            span.until.get_or_insert(context.at);
        }
        let volumes = self.data.lineages.remove(from).unwrap_or_default().volumes;
        let lineage = self.data.lineages.entry(to.clone()).or_default();
        lineage.vms.extend(spans);
        for names in volumes {
            lineage.join(names);
        }
        let keys = [(to.clone(), self.key_name(from).clone()), (from.clone(), self.key_name(to).clone())];
        self.data.key_names.extend(keys);
        self.data.key_names.retain(|id, name| id != name);
        for (name, mut snapshot) in self.data.snapshots.remove(from).unwrap_or_default() {
            snapshot.origin = snapshot.origin.or_else(|| Some(from.clone())).filter(|origin| origin != to);
            // No rollback renames a VM and restores its data in one step.
            snapshot.generation = None;
            self.add_snapshot(to, name, snapshot);
        }
        if let Some(host) = self.data.share_hosts.remove(from) {
            self.data.share_hosts.insert(to.clone(), host);
        }
        if self.volumes.contains_key(from) {
            let hold = self.data.holds.remove(from);
            self.data.holds.remove(to);
            self.data.holds.extend(hold.map(|hold| (to.clone(), hold)));
        }
        // A stopped VM's deployment may have succeeded before its data passes.
        let is_confirmed = self.open_step(to).is_none()
            && !self.has_gone_back(to)
            && !self.rollouts.handovers.contains_key(to);
        if self.has(Feature::SettingsHistory) && !is_confirmed {
            self.pass_protection(from, to, context);
        }
        self.pass_backup_status(from, to);
        self.rename_volumes(from, to, context);
        for id in [from, to] {
            self.note_data(id, DataChange::Renamed { from: from.clone(), to: to.clone() }, context);
        }
    }

    pub(crate) fn pass_protection(&mut self, from: &VmId, to: &VmId, context: ApplyContext) {
        let Some(spec) = self.target_spec_of(to) else { return };
        let protection = self.safe_protection(from, self.settings_in_force(to).rollout.protection, spec);
        self.set_protection(to, protection, context);
    }

    fn pass_backup_status(&mut self, from: &VmId, to: &VmId) {
        let repository =
            |protected: &Protected| protected.settings.backup.as_ref().map(|backup| backup.to.clone());
        if let Some(old) = self.data.protected.get(from).cloned()
            && let Some(new) =
                self.data.protected.get_mut(to).filter(|new| repository(new) == repository(&old))
        {
            new.backups = old.backups;
        }
    }

    /// Moves the records to the names and images in the spec of `to`, and has their host move the files.
    fn rename_volumes(&mut self, from: &VmId, to: &VmId, context: ApplyContext) {
        let spec = self.target_spec_of(to).cloned();
        let kept = self.volumes_of(from).filter(|(_, volume)| volume.disposition == VolumeDisposition::Keep);
        let names: Vec<VolumeName> = kept.map(|(name, _)| name.clone()).collect();
        if names.is_empty() {
            return;
        }
        let taken = self.take_volumes(from, &names);
        self.volumes.entry(to.clone()).or_default().extend(taken);
        let mut wanted = BTreeMap::new();
        for (name, volume) in spec.iter().flat_map(managed) {
            if let Some((record_name, _)) = spec.as_ref().and_then(|spec| self.record_for(to, spec, &name)) {
                wanted.entry(record_name.clone()).or_insert((name, volume));
            }
        }
        let instance = self.take_epoch(to);
        let mut rename = Rename { from: from.clone(), volumes: BTreeMap::new() };
        let mut node = None;
        let mut volumes = Images::new();
        for (old, mut record) in self.take_volumes(to, &names) {
            let name = wanted.get(&old).map_or(&old, |(name, _)| name).clone();
            if let Some((_, volume)) = wanted.get(&old) {
                record.image = volume.image();
                record.size_mib = record.size_mib.max(volume.counted_mib());
            }
            if record.rbd.is_none() && (from, &old) != (to, &name) {
                node = Some(record.node);
                rename.volumes.insert(name.clone(), (old, std::mem::replace(&mut record.instance, instance)));
                volumes.insert(name.clone(), record.to_image());
            }
            self.volumes.entry(to.clone()).or_default().insert(name, record);
        }
        // The sources of an earlier move keep their names, so nothing would ever delete them.
        for (_, image) in self.abandoned.get_mut(from).into_iter().flatten() {
            if matches!(image.disposition, VolumeDisposition::Superseded { .. }) {
                image.disposition = VolumeDisposition::Keep;
            }
        }
        if node.is_some() {
            let operation = self.new_operation(to, OperationKind::Rename(rename), CopySource::Stopped);
            let phase = OperationPhase::Installing;
            self.begin_operation(Operation { phase, node, volumes, ..operation }, context);
        }
    }
}
