//! What the user expects of the data, and the checks of the guarantees against that.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{Revision, VmId, VolumeId};

use super::Contents;
use crate::data::backups::ListedBackup;
use crate::data::state::DataId;
use crate::model::{ClusterState, EventKind, Feature};
use crate::time::UnixMillis;

pub(super) const DAMAGED: &str = "a generation starts on the data that a failed one has changed";
pub(super) const EMPTY: &str = "a volume starts empty without a word";
pub(super) const LAST_BACKUP: &str = "retention removes a pinned backup, or the last one of some data";
pub(super) const UNREQUESTED: &str = "a restore runs without a request";

/// What an image holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Content {
    /// Counts the empty volumes and the imported disks.
    pub(super) line: u64,
    pub(super) last_write: u64,
    /// The revision of the broken generation whose writes `rollbackData` must undo.
    pub(super) damaged_by: Option<Revision>,
}

#[derive(Default)]
pub(super) struct Oracle {
    pub(super) fault: Option<&'static str>,
    counter: u64,
    /// The volumes of which the user was told that they start empty.
    pub(super) announced: BTreeSet<VolumeId>,
    /// The same at the time of the cluster's backup.
    pub(super) announced_then: BTreeSet<VolumeId>,
    /// The data that the user has deleted, at least in one place.
    pub(super) released: BTreeSet<u64>,
    /// The write with which each data must start.
    pub(super) latest: BTreeMap<u64, u64>,
    /// The start times of the restores that the user has requested, until they are done.
    pub(super) requested: BTreeSet<UnixMillis>,
    /// The identity and the name of the host key with which each data was last seen.
    pub(super) seen: BTreeMap<u64, (Option<DataId>, VmId)>,
    /// After a recovery, the cluster may have forgotten renames and imports.
    pub(super) has_recovered: bool,
}

impl Oracle {
    pub(super) fn require(&mut self, is_met: bool, fault: &'static str) {
        self.fault = self.fault.or((!is_met).then_some(fault));
    }

    pub(super) fn new_content(&mut self) -> Content {
        self.counter += 1;
        Content { line: self.counter, last_write: 0, damaged_by: None }
    }

    pub(super) fn write(&mut self, content: &mut Content) {
        self.counter += 1;
        content.last_write = self.counter;
        self.latest.insert(content.line, self.counter);
    }

    pub(super) fn check_start(
        &mut self,
        state: &ClusterState,
        volume: &VolumeId,
        content: Content,
        repository: &[(ListedBackup, Contents)],
    ) {
        let id = &volume.vm;
        let line = content.line;
        self.announced.remove(volume);
        self.require(
            self.latest.get(&line).is_none_or(|write| *write == content.last_write),
            "a VM starts on stale data",
        );
        let generation = state.vms[id].target_generation().unwrap().revision;
        self.require(content.damaged_by.is_none_or(|by| by == generation), DAMAGED);
        if self.has_recovered || !state.has(Feature::DataIdentity) {
            return;
        }
        let now = (state.volumes[id][&volume.name].identity, state.key_name(id).clone());
        let before = self.seen.insert(line, now.clone());
        self.require(
            now.0.is_some() && before.is_none_or(|before| before == now),
            "data changes its identity or its host key",
        );
        let mut backups =
            repository.iter().filter(|(_, contents)| contents.values().any(|stored| stored.line == line));
        self.require(
            backups.all(|(backup, _)| backup.belongs_to(&state.backup_series(id))),
            "data loses its backups",
        );
    }

    pub(super) fn check_kept(&mut self, before: &BTreeSet<u64>, after: &BTreeSet<u64>) {
        self.require(
            before.difference(after).all(|line| self.released.contains(line)),
            "the last copy of some data is removed",
        );
    }

    /// `id` was to be pruned by deployment `number` before the last command.
    pub(super) fn check_pruning(&mut self, state: &ClusterState, id: &VmId, number: u64) {
        let is_pruned = !state.rollouts.pruned.contains_key(id)
            && state
                .events_after(Revision(state.applied.index - 1))
                .unwrap()
                .any(|event| event.kind == EventKind::DeletionRequested { vm: id.clone() });
        let works = |other| {
            let vm = state.vms.get(other).filter(|vm| vm.desired_state_requests == 0 && vm.wanted());
            vm.is_none_or(|vm| vm.rollback.is_none() && vm.target_generation().unwrap().was_healthy())
        };
        self.require(
            !is_pruned || state.rollouts.deployments[&number].steps.keys().all(works),
            "a deployment prunes although it has not succeeded",
        );
    }
}
