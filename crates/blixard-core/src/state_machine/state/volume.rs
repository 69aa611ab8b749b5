//! Local volumes: which host has them, and how large they are.
//!
//! ```text
//!        Place                Report(Running)            Delete                 Report(VolumeGone)
//! none ─────────▶ Promised ───────────────────▶ Made ───────────▶ (to be deleted) ───────────▶ none
//!                     └──────────────── Forget, from any of them, while it is not in use ────▶ given up
//! ```
//!
//! One that was promised to a placement which has ended before its vm ran there is none; one that a start may have written
//! to is `Begun`, and stays. A volume outlives the placements of its vm, and the vm itself. As long as its record is there
//! it is on that host and on no other, and a vm that wants it is placed there or waits. One that is given up is no vm's any
//! more, and takes its host's disk until it is deleted, too. Ephemeral volumes belong to a placement, shared ones to whoever
//! runs the hosts: neither has a record.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::spec::VolumeKind;
use blixard_types::{Epoch, NodeId, Spec, VmId, VolumeName};
use serde::{Deserialize, Serialize};

use super::{ClusterState, Node, Run, Unplaced, Usage, Vm};

/// The local volumes of all vms, those of vms that are gone included.
pub type Volumes = BTreeMap<VmId, BTreeMap<VolumeName, Volume>>;

/// A local volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Volume {
    /// The host that has it.
    pub node: NodeId,
    /// The placement that it was made for: what tells its image from any other of its name.
    #[serde(rename = "life")]
    pub instance: Epoch,
    /// Its size in MiB, which never shrinks.
    pub size_mib: u64,
    /// Its image, relative to the vm's directory.
    pub image: String,
    /// Whether there is something in it.
    pub made: Creation,
    /// Whether it is to go.
    #[serde(rename = "fate")]
    pub disposition: VolumeDisposition,
}

/// Whether a volume's image was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Creation {
    /// Its host makes it when it starts the vm.
    #[serde(rename = "promised")]
    Reserved,
    /// The same, but its host has begun to start a generation and then turned to another, or its daemon was replaced: there
    /// may be an image, and something in it.
    Begun,
    /// The vm has run with it: if the image is missing, data is lost, and no empty one takes its place.
    #[serde(rename = "made")]
    Created,
}

/// Whether a volume is to go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeDisposition {
    /// It stays.
    #[default]
    Keep,
    /// Its host removes it, and says so.
    Delete,
}

/// Why a vm may be on one host only.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pin {
    /// That host.
    pub node: NodeId,
    /// The volumes that are there.
    pub volumes: BTreeSet<VolumeName>,
    /// What holds it there.
    pub hold: PinReason,
}

/// What holds a vm on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PinReason {
    /// Its volumes are there.
    Has,
    /// It was lost, and may still write to what all hosts see.
    MayWrite,
}

impl ClusterState {
    /// The volumes of a vm.
    pub fn volumes_of(&self, vm: &VmId) -> impl Iterator<Item = (&VolumeName, &Volume)> {
        self.volumes.get(vm).into_iter().flatten()
    }

    /// Everything of a vm that takes a disk for good: its volumes, and what is left of those that were given up.
    pub fn images_of(&self, vm: &VmId) -> impl Iterator<Item = (&VolumeName, &Volume)> {
        let abandoned = self.abandoned.get(vm).into_iter().flatten();
        self.volumes_of(vm).chain(abandoned.map(|(name, image)| (name, image)))
    }

    /// What is left on a host of volumes that were given up, in MiB.
    pub(crate) fn abandoned_on(&self, host: NodeId) -> u64 {
        let images = self.abandoned.values().flatten().map(|(_, image)| image);
        images.filter(|image| image.node == host).map(|image| image.size_mib).sum()
    }

    /// The records of the local volumes that a spec names, with the size it wants, and those that have none yet.
    pub(crate) fn local_volumes<'a>(
        &'a self,
        vm: &'a VmId,
        spec: &'a Spec,
    ) -> impl Iterator<Item = (VolumeName, &'a blixard_types::spec::Volume, Option<&'a Volume>)> {
        let recorded = self.volumes.get(vm);
        spec.volumes_of(VolumeKind::Local).map(move |(name, wanted)| {
            let record = recorded.and_then(|recorded| recorded.get(&name));
            (name, wanted, record)
        })
    }

    /// The host that has volumes of a spec.
    pub(crate) fn volumes_on(&self, id: &VmId, spec: &Spec) -> Option<NodeId> {
        self.local_volumes(id, spec).find_map(|(_, _, record)| Some(record?.node))
    }

    /// The one host that a vm of this spec may be placed on; `None` if any will do.
    pub fn pin(&self, id: &VmId, vm: &Vm, spec: &Spec) -> Option<Pin> {
        let recorded =
            self.local_volumes(id, spec).filter_map(|(name, _, record)| Some((name, record?.node)));
        let recorded: Vec<(VolumeName, NodeId)> = recorded.collect();
        if let Some(&(_, node)) = recorded.first() {
            let volumes = recorded.into_iter().filter(|(_, on)| *on == node).map(|(name, _)| name).collect();
            return Some(Pin { node, volumes, hold: PinReason::Has });
        }
        let (node, volumes) = self.may_be_written(vm, spec)?;
        Some(Pin { node, volumes, hold: PinReason::MayWrite })
    }

    /// The shared volumes of a spec that the vm's lost host may still write to: what was killed with its lease may
    /// have left writes on their way to a storage that does not fence.
    pub(crate) fn may_be_written(&self, vm: &Vm, spec: &Spec) -> Option<(NodeId, BTreeSet<VolumeName>)> {
        let Run::Unplaced { why: Unplaced::Lost { node } } = vm.run else { return None };
        let open = |name: &VolumeName| !self.is_fenced_from(node, name);
        let volumes: BTreeSet<_> =
            spec.volumes_of(VolumeKind::Shared).map(|(name, _)| name).filter(open).collect();
        (!volumes.is_empty()).then_some((node, volumes))
    }

    /// Whether a storage takes no writes of a host that is lost. Where that one cannot be asked any more, because it was
    /// removed or cut off, the others know.
    fn is_fenced_from(&self, lost: NodeId, name: &VolumeName) -> bool {
        let says = |node: &Node| node.session.as_ref()?.facts.shared.get(name).copied();
        if let Some(session) = self.nodes.get(&lost).and_then(|node| node.session.as_ref()) {
            return session.facts.shared.get(name) == Some(&SharedStorage::Fenced);
        }
        let mut others = self.nodes.values().filter_map(says).peekable();
        others.peek().is_some() && others.all(|storage| storage == SharedStorage::Fenced)
    }

    /// A volume of a spec that is being deleted.
    pub fn going_volume(&self, id: &VmId, spec: &Spec) -> Option<VolumeName> {
        self.local_volumes(id, spec)
            .find(|(_, _, record)| {
                record.is_some_and(|record| record.disposition == VolumeDisposition::Delete)
            })
            .map(|(name, ..)| name)
    }

    /// What a vm of this spec would take of a host beside what is counted there already.
    pub fn needs(&self, id: &VmId, spec: &Spec) -> Usage {
        let new = self.local_volumes(id, spec).filter(|(_, _, record)| record.is_none());
        let new_mib = new.map(|(_, wanted, _)| wanted.size_mib).sum();
        Usage::of(spec).and(Usage { disk_mib: new_mib, ..Usage::default() })
    }

    /// Whether a host has all the local volumes of a spec: a vm that is there without them has to go to where they
    /// are, or has to be placed anew for them to be made.
    pub fn has_volumes(&self, id: &VmId, spec: &Spec, host: NodeId) -> bool {
        let there = |record: &Volume| record.node == host && record.disposition == VolumeDisposition::Keep;
        self.local_volumes(id, spec).all(|(_, _, record)| record.is_some_and(there))
    }

    /// Whether a vm that is on a host has this volume, or will have it.
    pub fn uses(&self, id: &VmId, name: &VolumeName) -> bool {
        let Some(vm) = self.vms.get(id) else { return false };
        let names = |spec: &Spec| spec.volumes.iter().any(|volume| volume.name == name.as_str());
        let running =
            vm.run.generation().and_then(|number| self.specs.get(&vm.generations.get(&number)?.spec));
        vm.run.host().is_some() && running.into_iter().chain(self.target_spec(vm)).any(names)
    }
}

/// Whether a storage that all hosts see takes writes of a host that is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SharedStorage {
    /// Whoever runs it says that it does not.
    Fenced,
    /// Nobody says so.
    Unfenced,
}
