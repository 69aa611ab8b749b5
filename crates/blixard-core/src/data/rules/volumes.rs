//! Checks that a deployment, a placement or a deletion loses no volume's data by accident.

use std::collections::BTreeMap;
use std::fmt;

use blixard_model::codec::HasBacking as _;
use blixard_model::definition::{Storage, VolumeKind};
use blixard_model::{Definition, Epoch, NodeId, VmId, VolumeId, VolumeName};

use crate::data::state::volume_id;
use crate::model::command::VmDefinition;
use crate::model::rejection::{DataRejection, Rejection, VolumeRejection as Refused};
use crate::model::{ClusterState, Feature, PinReason, Run, Vm, Volume};
use crate::scheduler::rules::pinning::stored_name;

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

impl ClusterState {
    /// Rejects a deployment that would lose the data of an existing volume.
    pub(crate) fn check_volumes(&self, vms: &[VmDefinition]) -> Result<(), Rejection> {
        crate::rules::refuse_first(self.volume_refusals(vms))
    }

    pub(crate) fn volume_refusals(&self, vms: &[VmDefinition]) -> Vec<Rejection> {
        let mut refused = Vec::new();
        for VmDefinition { vm, spec, .. } in vms {
            // A rename may change the image.
            let owner = self.data_owner(vm);
            let Some(records) = self.volumes.get(owner) else { continue };
            for volume in spec.storage() {
                let Some(name) = volume.volume_name() else { continue };
                let id = volume_id(vm, &name);
                let found = self.record_for(owner, spec, &name);
                let record_name = found.map_or(&name, |(record_name, _)| record_name);
                let same_image = |(other, record): &(&VolumeName, &Volume)| {
                    *other != record_name && record.backing() == volume.backing
                };
                if let Some((other, _)) = records.iter().find(same_image) {
                    let image = volume.image();
                    let owner = volume_id(vm, other);
                    refused.push(Refused::ImageTaken { image, owner }.into());
                }
                let Some((_, record)) = found else { continue };
                let old = record.backing();
                let new = volume.backing;
                let is_fixed =
                    old.is_in_place() || new.is_in_place() || old.is_directory() != new.is_directory();
                match (&record.rbd, volume.kind) {
                    (None, VolumeKind::Local) | (Some(_), VolumeKind::Rbd) => {
                        if old != new && (is_fixed || (owner, record_name) == (vm, &name)) {
                            refused.push(Refused::OtherImage { id, image: record.image.clone() }.into());
                        }
                    }
                    (None, _) => refused.push(Refused::IsLocal { id }.into()),
                    (Some(_), _) => refused.push(Refused::IsRbd { id }.into()),
                }
            }
            refused.extend(self.check_together(vm, spec).err());
        }
        refused
    }

    /// The volumes that stay larger than the spec, because volumes are never truncated.
    pub fn oversized_volumes(&self, vm: &VmId, spec: &Definition) -> Vec<OversizedVolume> {
        let kept = |(name, wanted, record): (VolumeName, Storage<'_>, Option<&Volume>)| {
            let size_mib = record?.size_mib;
            let wanted_mib = wanted.counted_mib();
            (wanted_mib < size_mib).then(|| OversizedVolume {
                id: volume_id(vm, &name),
                size_mib,
                wanted_mib,
            })
        };
        let growing = spec.runner.growing_volume.clone();
        let fixed = self.managed_volumes(vm, spec).filter(|(name, ..)| growing.as_ref() != Some(name));
        fixed.filter_map(kept).collect()
    }

    fn check_together(&self, vm: &VmId, spec: &Definition) -> Result<(), Rejection> {
        let mut recorded =
            self.local_volumes(vm, spec).filter_map(|(name, _, record)| Some((name, record?.node)));
        let Some((other, elsewhere)) = recorded.next() else { return Ok(()) };
        let Some((name, node)) = recorded.find(|(_, node)| *node != elsewhere) else { return Ok(()) };
        Err(Refused::OnSeveralHosts { vm: vm.clone(), one: name, node, other, elsewhere }.into())
    }

    /// Checks that a host has the VM's local and shared volumes.
    pub(crate) fn check_pin(&self, id: &VmId, vm: &Vm, node: NodeId) -> Result<(), Rejection> {
        let spec = self.target_spec(vm).ok_or_else(|| Rejection::UnknownVm { vm: id.clone() })?;
        if let Some(name) = self.volume_being_deleted(id, spec) {
            return Err(Refused::Going { id: volume_id(id, &name) }.into());
        }
        let session = self.host_session(node);
        for (name, _) in spec.volumes_of(VolumeKind::Shared) {
            if session.is_none_or(|session| !session.facts.shared.contains_key(&name)) {
                return Err(Refused::NotShared { node, name }.into());
            }
        }
        let Some(pin) = self.pin(id, vm, spec).filter(|pin| pin.node != node) else { return Ok(()) };
        let host = pin.node;
        let Some(name) = pin.volumes.into_iter().next() else {
            return Ok(self.check_shares_on(id, Some(node))?);
        };
        Err(match pin.hold {
            PinReason::Has | PinReason::Shares => {
                Refused::Elsewhere { id: volume_id(id, &name), host, node }.into()
            }
            PinReason::MayWrite => Refused::MayBeWritten { host, name }.into(),
        })
    }

    /// Fails if the VM's shares keep it on another host than `node`.
    pub(crate) fn check_shares_on(&self, id: &VmId, node: Option<NodeId>) -> Result<(), DataRejection> {
        let other = self.target_share_pin(id).filter(|host| Some(*host) != node);
        other.map_or(Ok(()), |host| {
            Err(DataRejection::SharesElsewhere { vm: id.clone(), host: stored_name(self, host) })
        })
    }

    /// Fails if a lost host may still write to one of the VM's shared volumes.
    pub(crate) fn check_no_lost_writer(&self, id: &VmId) -> Result<(), Rejection> {
        let written = self.vms.get(id).and_then(|vm| self.lost_writer(vm, self.target_spec(vm)?));
        match written.and_then(|(host, names)| Some((host, names.into_iter().next()?))) {
            Some((host, name)) => Err(Refused::MayBeWritten { host, name }.into()),
            None => Ok(()),
        }
    }

    /// Checks that a volume may be deleted. An abandoned volume must be identified by its instance number.
    /// Fails if the volume does not exist, or if its VM must be stopped first.
    pub fn check_volume_deletion(
        &self,
        id: &VolumeId,
        instance: Option<Epoch>,
    ) -> Result<&Volume, Rejection> {
        let record = self.volume_record(&id.vm, &id.name);
        let Some(record) =
            record.filter(|record| instance.is_none_or(|instance| instance == record.instance))
        else {
            return self.find_abandoned(id, instance).map_err(Rejection::from);
        };
        self.check_not_renaming(&id.vm)?;
        self.check_has_own_data(&id.vm)?;
        let placed = self.uses(&id.vm, &id.name);
        let wanted = self.vms.get(&id.vm).filter(|vm| vm.wanted()).and_then(|vm| self.target_spec(vm));
        let wanted = wanted.is_some_and(|spec| spec.volume(&id.name).is_some());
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

    /// The volumes that `volume forget` would abandon, with their hosts.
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
            Some(name) if found.is_empty() => return Err(Refused::Unknown { id: volume_id(id, name) }.into()),
            None if vm.is_none() && found.is_empty() => {
                return Err(Rejection::UnknownVm { vm: id.clone() });
            }
            None if found.is_empty() => return Err(Refused::None { vm: id.clone() }.into()),
            _ => {}
        }
        if let Some(name) = found.keys().find(|name| self.uses(id, name))
            && self.placement_ended_by_forget(id).is_none()
        {
            return Err(Refused::InUse { id: volume_id(id, name), placed: true }.into());
        }
        Ok(found)
    }

    /// The placement on a lost host that ends if the VM's volumes are abandoned. The VM may still be running there.
    pub fn placement_ended_by_forget(&self, id: &VmId) -> Option<(NodeId, Epoch)> {
        if !self.has(Feature::ForgetOnLostHost) {
            return None;
        }
        let vm = self.vms.get(id)?;
        let Run::Placed { epoch, .. } = vm.run else { return None };
        Some((self.may_run_on_lost_host(vm)?, epoch))
    }
}
