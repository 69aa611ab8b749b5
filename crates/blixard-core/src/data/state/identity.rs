//! What tells one volume's data from another's, whatever their names. Set only from state machine version 11.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use blixard_model::definition::Storage;
use blixard_model::{ClusterId, Definition, Sha256Hash, SnapshotName, VmId, VolumeId, VolumeName};
use serde::{Deserialize, Serialize};

use super::{Image, Images};
use crate::model::{ClusterState, Deletion, Feature, Volume, VolumeDisposition, managed};
use crate::time::UnixMillis;

/// The identity of the data on each volume.
pub type Identities = BTreeMap<VolumeName, DataId>;

/// Identifies data from the creation of its empty volume, through moves, restores and renames. Volumes of one VM that were
/// created together have the same ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DataId(u32);

impl DataId {
    /// The ID of all data that a VM had before version 11. A backup without an ID has it, so this must never change.
    pub fn original(cluster: ClusterId, vm: &VmId) -> Self {
        Self::of(&format!("{cluster} {vm}"))
    }

    fn of(seed: &str) -> Self {
        Self(u32::from_be_bytes(Sha256Hash::of(seed.as_bytes()).0.first_chunk().copied().unwrap_or_default()))
    }
}

impl fmt::Display for DataId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:08x}", self.0)
    }
}

impl std::str::FromStr for DataId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u32::from_str_radix(text, 16).map(Self)
    }
}

/// A local volume as its host knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FoundVolume {
    pub volume: VolumeId,
    pub image: Image,
    /// Set if the image has arrived by a move, a restore or a rename.
    pub identity: Option<DataId>,
}

/// The names that a VM's data has had. Like the data, it outlives the VM.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lineage {
    /// Oldest first.
    pub vms: Vec<NameSpan>,
    /// The names of each volume that has had several.
    pub volumes: Vec<BTreeSet<VolumeName>>,
}

/// A VM's name, and the period in which the data had it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameSpan {
    pub vm: VmId,
    pub after: UnixMillis,
    /// `None` for the current name.
    pub until: Option<UnixMillis>,
}

impl Lineage {
    /// Records that two names mean one volume.
    pub(crate) fn join(&mut self, names: BTreeSet<VolumeName>) {
        let related = self.volumes.extract_if(.., |known| !known.is_disjoint(&names));
        let joined = related.flatten().collect::<BTreeSet<_>>().into_iter().chain(names).collect();
        self.volumes.push(joined);
    }
}

/// Why a VM does not start until an operator chooses its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Hold {
    /// The VM has no volumes, and only another cluster has backups of it. This is the time of the newest.
    ForeignBackup(UnixMillis),
    /// A recovery or a user has ended a restore that may have replaced only some volumes.
    InterruptedRestore,
    /// A generation that was not yet healthy may have changed the data since this snapshot.
    UnfinishedUpdate(SnapshotName),
    /// After a recovery, a host has reported the VM's data under this name.
    FoundAs(VmId),
}

impl ClusterState {
    /// The ID for the data that the current command creates.
    pub(crate) fn new_identity(&self, vm: &VmId) -> Option<DataId> {
        if !self.has(Feature::DataIdentity) {
            return None;
        }
        let identity = self.identity?;
        let seed = format!("{} {vm} {} {}", identity.cluster, identity.incarnation, self.applied.index);
        Some(DataId::of(&seed))
    }

    /// The identities of those of a VM's volumes that `images` names.
    pub(crate) fn identities_of(&self, vm: &VmId, images: &Images) -> Identities {
        let named = self.volumes_of(vm).filter(|(name, _)| images.contains_key(*name));
        named.filter_map(|(name, volume)| Some((name.clone(), volume.identity?))).collect()
    }

    /// The volume's own name, and then the others that it has had.
    pub(crate) fn names_of<'a>(
        &'a self,
        vm: &VmId,
        name: &'a VolumeName,
    ) -> impl Iterator<Item = &'a VolumeName> + use<'a> {
        let lineage = self.data.lineages.get(vm);
        let known = lineage.and_then(|lineage| lineage.volumes.iter().find(|names| names.contains(name)));
        std::iter::once(name).chain(known.into_iter().flatten())
    }

    /// The record that holds the data of one of a spec's volumes. It has another name until a rename is done.
    pub(crate) fn record_for(
        &self,
        vm: &VmId,
        spec: &Definition,
        name: &VolumeName,
    ) -> Option<(&VolumeName, &Volume)> {
        let records = self.volumes.get(vm)?;
        records.get_key_value(name).or_else(|| {
            let undeclared = self.names_of(vm, name).filter(|other| !declares(spec, other));
            undeclared
                .filter_map(|other| records.get_key_value(other))
                .find(|(_, record)| record.disposition == VolumeDisposition::Keep)
        })
    }

    /// Whether the VM's target generation knows one of its volumes by another name than its host does.
    pub(crate) fn awaits_volume_rename(&self, id: &VmId) -> bool {
        if !self.data.lineages.contains_key(id) {
            return false;
        }
        let vm = self.vms.get(id).filter(|vm| vm.deletion == Deletion::Keep);
        vm.and_then(|vm| self.target_spec(vm)).is_some_and(|spec| {
            managed(spec).any(|(name, _)| {
                self.record_for(id, spec, &name).is_some_and(|(record_name, _)| *record_name != name)
            })
        })
    }

    /// Whether two specs have the same volumes, apart from what a rename changes.
    pub(crate) fn has_same_volumes(&self, id: &VmId, first: &Definition, second: &Definition) -> bool {
        let is_same = |(earlier, later): (Storage<'_>, Storage<'_>)| {
            let is_alias = |name| self.names_of(id, &name).skip(1).any(|known| known.as_str() == later.name);
            earlier == later
                || earlier.volume_name().is_some_and(is_alias)
                    && earlier.counted_mib() == later.counted_mib()
                    && earlier.kind == later.kind
                    && earlier.fs_type == later.fs_type
        };
        first.storage().count() == second.storage().count()
            && first.storage().zip(second.storage()).all(is_same)
    }

    /// Whether an `earlier` generation can run on the volumes that a `later` one has left. A volume that has grown stays
    /// larger, and one that was added becomes unused.
    pub(crate) fn has_volumes_for_rollback(
        &self,
        id: &VmId,
        earlier: &Definition,
        later: &Definition,
    ) -> bool {
        if self.has_same_volumes(id, earlier, later) {
            return true;
        }
        let is_kept = |old: Storage<'_>| later.storage().any(|new| old.is_resized(&new));
        self.has(Feature::RollbackOnLargerVolumes) && earlier.storage().all(is_kept)
    }

    /// The names under which a VM's data was backed up. The backups from before a rename belong to the renamed VM.
    pub fn backup_series(&self, id: &VmId) -> Vec<NameSpan> {
        let spans = self.data.lineages.values().flat_map(|lineage| &lineage.vms);
        let after =
            spans.filter(|span| span.vm == *id).filter_map(|span| span.until).max().unwrap_or_default();
        let former = self.data.lineages.get(id).into_iter().flat_map(|lineage| lineage.vms.iter().cloned());
        former.chain([NameSpan { vm: id.clone(), after, until: None }]).collect()
    }

    /// The VM whose data had this name last, before a rename.
    pub fn renamed_to(&self, old: &VmId) -> Option<&VmId> {
        let lineages = self.data.lineages.iter();
        let spans = lineages.flat_map(|(id, lineage)| lineage.vms.iter().map(move |span| (id, span)));
        let (id, _) = spans.filter(|(_, span)| span.vm == *old).max_by_key(|(_, span)| span.until)?;
        (id != old).then_some(id)
    }

    /// The name from which a VM's SSH host key, machine ID and MAC address on the LAN are derived.
    pub fn key_name<'a>(&'a self, id: &'a VmId) -> &'a VmId {
        self.data.key_names.get(id).unwrap_or(id)
    }

    /// Whether a VM has a volume or a snapshot.
    pub(crate) fn has_data(&self, id: &VmId) -> bool {
        self.volumes.contains_key(id) || self.data.snapshots.contains_key(id)
    }
}

pub(crate) fn declares(spec: &Definition, name: &VolumeName) -> bool {
    spec.volume(name).is_some()
}
