//! Local volumes: their hosts and sizes.
//!
//! ```text
//!        Place                Report(Running)               Delete                 Report(VolumeGone)
//! none ─────────▶ Reserved ───────────────────▶ Created ───────────▶ (to be deleted) ───────────▶ none
//!                     └──────────────── Forget, from any of these, while it is not in use ──────▶ abandoned
//! ```
//!
//! A reservation is released if its placement ends before the VM has run. If a start may have written to the volume, it
//! becomes `Begun` and stays.
//!
//! A volume outlives its VM's placements and the VM itself. While its record exists, it is on exactly that host, and a
//! VM that needs it is placed there or waits. An abandoned volume belongs to no VM, but uses disk space until it is
//! deleted. Ephemeral volumes belong to a placement and shared ones to the operator, so neither has a record.
//!
//! An RBD volume has the same record, but is on no host, and its reservation is never released.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::codec::HasBacking;
use blixard_model::definition::{Storage, VolumeKind};
use blixard_model::{Backing, Definition, Epoch, NodeId, StorePath, VmId, VolumeId, VolumeName};
use serde::{Deserialize, Serialize};

use super::{DataId, Image};
use crate::model::{ClusterState, Departure, Node, Run, Unplaced, Usage, Vm};

/// The local volumes of all VMs, including deleted ones.
pub type Volumes = BTreeMap<VmId, BTreeMap<VolumeName, Volume>>;

/// A volume whose disk image is on one host, or in Ceph.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Volume {
    /// For an RBD volume, the host that used it last, or that must delete it. It may have been removed.
    pub node: NodeId,
    /// The epoch that the volume was created for. It distinguishes this image from others with the same name.
    #[serde(rename = "life")]
    pub instance: Epoch,
    /// The volume's size, which never shrinks.
    pub size_mib: u64,
    /// The path of the volume's disk image, as in its spec.
    pub image: String,
    /// Whether the volume's disk image exists and may hold data.
    pub made: Creation,
    /// Whether the volume is being deleted.
    #[serde(rename = "fate")]
    pub disposition: VolumeDisposition,
    /// The name of its image in Ceph.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rbd: Option<String>,
    /// Set from state machine version 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<DataId>,
    /// The data that the image still holds, while an imported disk waits for the VM's next start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before_import: Option<DataId>,
    /// The space that the files of a share took when its host last measured them. Set from state machine version 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured_mib: Option<u64>,
    /// Their number at that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured_files: Option<u64>,
    /// Set when its VM is deleted, from state machine version 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_use: Option<LastUse>,
}

/// What a deleted VM did with a volume that it has left behind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LastUse {
    /// The runner of the last generation that was healthy.
    pub runner: StorePath,
    pub mount_point: Option<String>,
}

impl HasBacking for Volume {
    fn backing(&self) -> Backing<'_> {
        Backing::decode(&self.image)
    }
}

impl Volume {
    /// The record of a local image that is kept, and has neither an identity nor measurements.
    pub(crate) fn new(node: NodeId, image: Image, made: Creation) -> Self {
        Self {
            node,
            instance: image.instance,
            size_mib: image.size_mib,
            image: image.image,
            made,
            disposition: VolumeDisposition::Keep,
            rbd: None,
            identity: None,
            before_import: None,
            measured_mib: None,
            measured_files: None,
            last_use: None,
        }
    }

    pub(crate) fn to_image(&self) -> Image {
        Image { image: self.image.clone(), size_mib: self.size_mib, instance: self.instance }
    }

    /// The host whose disk has the image.
    pub fn stored_on(&self) -> Option<NodeId> {
        self.rbd.is_none().then_some(self.node)
    }

    /// The space that the image takes in the state directory of `node`.
    pub(crate) fn disk_mib(&self) -> u64 {
        if self.rbd.is_some() || self.backing().is_in_place() { 0 } else { self.counted_mib() }
    }

    /// The size of an image, or the measured size of a share.
    pub(crate) fn counted_mib(&self) -> u64 {
        self.size_mib.max(self.measured_mib.unwrap_or_default())
    }
}

/// Whether a volume's image has been created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Creation {
    /// The volume has no disk image yet. Its host creates one when it starts the VM.
    #[serde(rename = "promised")]
    Reserved,
    /// The volume is reserved as with `Reserved`, but a start of the VM was interrupted by another generation or a
    /// daemon restart. The image may exist and hold data.
    Begun,
    /// The VM has run with the volume. If the image is missing, data is lost, and no empty image replaces it.
    #[serde(rename = "made")]
    Created,
}

/// Whether a volume is being deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeDisposition {
    #[default]
    Keep,
    /// The volume's host must delete the disk image and report the deletion.
    Delete,
    /// The abandoned image is the source of a move. It is deleted once its VM is healthy with the instance `by`.
    Superseded { by: Epoch },
    /// A host has reported the abandoned image after a recovery, and it may be newer than the VM's volume.
    Rival,
}

/// The only host that a VM may run on, because of its volumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pin {
    pub node: NodeId,
    /// The volumes that pin the VM to the host.
    pub volumes: BTreeSet<VolumeName>,
    pub hold: PinReason,
}

/// Why a VM is pinned to a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PinReason {
    /// The VM's local volumes are on this host.
    Has,
    /// The VM's previous host is lost, and may still write to the VM's shared volumes.
    MayWrite,
    /// The VM has written to shared directories of this host.
    Shares,
}

impl ClusterState {
    pub fn volumes_of(&self, vm: &VmId) -> impl Iterator<Item = (&VolumeName, &Volume)> {
        self.volumes.get(vm).into_iter().flatten()
    }

    pub(crate) fn volume_record(&self, vm: &VmId, name: &VolumeName) -> Option<&Volume> {
        self.volumes.get(vm)?.get(name)
    }

    pub(crate) fn volume_record_mut(&mut self, vm: &VmId, name: &VolumeName) -> Option<&mut Volume> {
        self.volumes.get_mut(vm)?.get_mut(name)
    }

    /// Where the VM mounts its volumes, or where it did before it was deleted.
    pub(crate) fn mount_points(&self, vm: &VmId) -> BTreeMap<&VolumeName, &str> {
        if self.vms.contains_key(vm) {
            let declared = self.data.settings.get(vm).into_iter().flat_map(|settings| &settings.mount_points);
            return declared.map(|(name, path)| (name, path.as_str())).collect();
        }
        self.volumes_of(vm)
            .filter_map(|(name, volume)| Some((name, volume.last_use.as_ref()?.mount_point.as_deref()?)))
            .collect()
    }

    /// All persistent images of a VM: its current and its abandoned volumes.
    pub fn images_of(&self, vm: &VmId) -> impl Iterator<Item = (&VolumeName, &Volume)> {
        let abandoned = self.abandoned.get(vm).into_iter().flatten();
        self.volumes_of(vm).chain(abandoned.map(|(name, image)| (name, image)))
    }

    /// The total size of the abandoned volumes and the snapshots on a host, in MiB.
    pub(crate) fn unattached_on(&self, host: NodeId) -> u64 {
        let abandoned = self.abandoned.values().flatten().map(|(_, image)| (image.node, image.disk_mib()));
        abandoned
            .chain(self.data.copies())
            .filter(|(node, _)| *node == host)
            .map(|(_, size_mib)| size_mib)
            .sum()
    }

    /// The host and the size in MiB of each volume, abandoned volume and snapshot of a VM.
    pub(crate) fn disk_use_of(&self, vm: &VmId) -> impl Iterator<Item = (NodeId, u64)> {
        self.images_of(vm).map(|(_, image)| (image.node, image.disk_mib())).chain(self.data.copies_of(vm))
    }

    /// The VMs that have volumes, snapshots or an operation, including deleted ones. Some may be listed twice.
    pub fn disk_owners(&self) -> impl Iterator<Item = &VmId> {
        self.volumes.keys().chain(self.abandoned.keys()).chain(self.data.owners())
    }

    /// Each local or RBD volume of a spec, with its record if it has one.
    pub(crate) fn managed_volumes<'a>(
        &'a self,
        vm: &'a VmId,
        spec: &'a Definition,
    ) -> impl Iterator<Item = (VolumeName, Storage<'a>, Option<&'a Volume>)> {
        managed(spec).map(move |(name, wanted)| {
            let record = self.record_for(vm, spec, &name).map(|(_, record)| record);
            (name, wanted, record)
        })
    }

    pub(crate) fn local_volumes<'a>(
        &'a self,
        vm: &'a VmId,
        spec: &'a Definition,
    ) -> impl Iterator<Item = (VolumeName, Storage<'a>, Option<&'a Volume>)> {
        self.managed_volumes(vm, spec).filter(|(_, wanted, _)| wanted.kind == VolumeKind::Local)
    }

    /// The host that copies or deletes a volume. Any host with Ceph can do that for an RBD volume that no VM runs with.
    pub(crate) fn host_for(&self, id: &VmId, name: &VolumeName, volume: &Volume) -> NodeId {
        if volume.rbd.is_none() || self.uses(id, name) {
            return volume.node;
        }
        let is_able = |node: &NodeId| {
            let host = self.nodes.get(node).filter(|host| host.departure == Departure::NotRequested);
            host.and_then(|host| host.session.as_ref()).is_some_and(|session| session.facts.has_ceph)
                && self.data_host(id, *node).is_ok()
        };
        let mut candidates =
            self.placed_on(id).into_iter().chain([volume.node]).chain(self.nodes.keys().copied());
        candidates.find(is_able).unwrap_or(volume.node)
    }

    /// The name in Ceph of a new instance of a volume, if the VM's spec wants it there. Several clusters may share a pool.
    pub(crate) fn new_rbd_name(&self, id: &VmId, name: &VolumeName, instance: Epoch) -> Option<String> {
        let spec = self.target_spec_of(id)?;
        spec.volumes_of(VolumeKind::Rbd).find(|(wanted, _)| wanted == name)?;
        let [first, second, third, fourth, ..] = self.identity.map_or_default(|identity| identity.cluster.0);
        let cluster = u32::from_be_bytes([first, second, third, fourth]);
        Some(format!("{}.{}.{name}.{instance}.{cluster:08x}", id.tenant(), id.name()))
    }

    /// The host that has the local volumes of a spec, if any exist.
    pub(crate) fn volumes_on(&self, id: &VmId, spec: &Definition) -> Option<NodeId> {
        self.local_volumes(id, spec).find_map(|(_, _, record)| Some(record?.node))
    }

    /// The only host that a VM with this spec may be placed on, or `None` if it is not pinned.
    pub fn pin(&self, id: &VmId, vm: &Vm, spec: &Definition) -> Option<Pin> {
        let recorded =
            self.local_volumes(id, spec).filter_map(|(name, _, record)| Some((name, record?.node)));
        let recorded: Vec<(VolumeName, NodeId)> = recorded.collect();
        if let Some(&(_, node)) = recorded.first() {
            let volumes = recorded.into_iter().filter(|(_, on)| *on == node).map(|(name, _)| name).collect();
            return Some(Pin { node, volumes, hold: PinReason::Has });
        }
        if let Some(node) = self.share_pin(id, spec) {
            return Some(Pin { node, volumes: BTreeSet::new(), hold: PinReason::Shares });
        }
        let (node, volumes) = self.lost_writer(vm, spec)?;
        Some(Pin { node, volumes, hold: PinReason::MayWrite })
    }

    /// The shared volumes that the VM's lost host may still write to. A VM that was killed at lease expiry can leave
    /// writes in flight to storage that does not fence.
    pub(crate) fn lost_writer(&self, vm: &Vm, spec: &Definition) -> Option<(NodeId, BTreeSet<VolumeName>)> {
        let Run::Unplaced { why: Unplaced::Lost { node } } = vm.run else { return None };
        let is_writable = |name: &VolumeName| !self.is_fenced_from(node, name);
        let volumes: BTreeSet<_> =
            spec.volumes_of(VolumeKind::Shared).map(|(name, _)| name).filter(is_writable).collect();
        (!volumes.is_empty()).then_some((node, volumes))
    }

    /// Whether a shared volume's storage rejects writes from a lost host. If that host's configuration is unknown,
    /// because the host was removed or excluded by a recovery, the other hosts' configuration decides.
    fn is_fenced_from(&self, lost: NodeId, name: &VolumeName) -> bool {
        let declared_by = |node: &Node| node.session.as_ref()?.facts.shared.get(name).copied();
        if let Some(session) = self.host_session(lost) {
            return session.facts.shared.get(name) == Some(&SharedStorage::Fenced);
        }
        let mut others = self.nodes.values().filter_map(declared_by).peekable();
        others.peek().is_some() && others.all(|storage| storage == SharedStorage::Fenced)
    }

    /// Finds a volume that the VM's spec needs but that is still being deleted.
    pub fn volume_being_deleted(&self, id: &VmId, spec: &Definition) -> Option<VolumeName> {
        self.managed_volumes(id, spec)
            .find(|(_, _, record)| {
                record.is_some_and(|record| record.disposition == VolumeDisposition::Delete)
            })
            .map(|(name, ..)| name)
    }

    /// The additional resources that a VM with this spec needs on a host, excluding volumes that are already counted.
    pub fn needs(&self, id: &VmId, spec: &Definition) -> Usage {
        let new = self
            .local_volumes(id, spec)
            .filter(|(_, volume, record)| record.is_none() && !volume.backing.is_in_place());
        let new_mib = new.map(|(_, wanted, _)| wanted.counted_mib()).sum();
        Usage::of(spec).and(Usage { disk_mib: new_mib, ..Usage::default() })
    }

    /// Whether a host has all local volumes of a spec. If not, the VM must move to them, or be placed again so that
    /// they are created.
    pub fn has_volumes(&self, id: &VmId, spec: &Definition, host: NodeId) -> bool {
        let is_on_host = |record: &Volume| {
            record.stored_on().is_none_or(|node| node == host)
                && record.disposition == VolumeDisposition::Keep
        };
        self.managed_volumes(id, spec).all(|(_, _, record)| record.is_some_and(is_on_host))
    }

    /// Whether a placed VM uses this volume in its running or its target generation.
    pub fn uses(&self, id: &VmId, name: &VolumeName) -> bool {
        let Some(vm) = self.vms.get(id) else { return false };
        let declares = |spec: &Definition| spec.volume(name).is_some();
        let running = self.spec_that_runs(vm);
        vm.run.host().is_some() && running.into_iter().chain(self.target_spec(vm)).any(declares)
    }
}

pub(crate) fn volume_id(vm: &VmId, name: &VolumeName) -> VolumeId {
    VolumeId { vm: vm.clone(), name: name.clone() }
}

/// The volumes of a spec that get a record.
pub(crate) fn managed(spec: &Definition) -> impl Iterator<Item = (VolumeName, Storage<'_>)> {
    spec.volumes_of(VolumeKind::Local).chain(spec.volumes_of(VolumeKind::Rbd))
}

/// Whether shared storage accepts writes from a lost host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SharedStorage {
    /// The operator has declared that the storage rejects writes from a lost host.
    Fenced,
    /// The storage may still accept writes from a lost host.
    Unfenced,
}
