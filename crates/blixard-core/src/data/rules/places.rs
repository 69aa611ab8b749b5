//! A path of a host that holds a volume belongs to one VM. Like other claims, it is unique across the cluster.
//!
//! Only a host can resolve links, so it repeats the check.

use std::collections::BTreeMap;

use blixard_model::codec::HasBacking as _;
use blixard_model::definition::{Definition, Share, VolumeKind, paths_overlap};
use blixard_model::{Backing, VmId};

use crate::model::rejection::{Rejection, VolumeRejection};
use crate::model::{ClusterState, Deletion, Eligibility, Vm};
use crate::scheduler::rules::host::{self, HostRequirement};
use crate::vm::state::pending::WaitingOn;

/// Each absolute path to which a VM writes, and whether it is a local volume.
fn written(spec: &Definition) -> impl Iterator<Item = (Backing<'_>, bool)> {
    let shares = spec.writable_shares().filter(|share| spec.volume_of(share).is_none()).map(Share::backing);
    let shared = spec.volumes_of(VolumeKind::Shared).map(|(_, volume)| volume.backing);
    let others = shares.chain(shared).filter(|place| place.is_in_place());
    spec.places().map(|place| (place, true)).chain(others.map(|place| (place, false)))
}

impl ClusterState {
    pub(crate) fn overlaps(&self, defined: &BTreeMap<&VmId, &Definition>) -> Vec<VolumeRejection> {
        let mut found = Vec::new();
        if defined.values().all(|spec| written(spec).next().is_none()) {
            return found;
        }
        let present =
            self.vms.iter().filter(|(id, vm)| !defined.contains_key(id) && vm.deletion == Deletion::Keep);
        let specs = present.filter_map(|(id, vm)| Some((id, self.target_spec(vm)?))).chain(defined.clone());
        let records = self
            .volumes
            .iter()
            .flat_map(|(id, all)| all.values().map(move |volume| (id, (volume.backing(), true))));
        let mut all: Vec<_> =
            specs.flat_map(|(id, spec)| written(spec).map(move |place| (id, place))).collect();
        all.extend(records.filter(|(_, (place, _))| place.is_in_place()));
        for (&vm, spec) in defined {
            for (place, is_volume) in written(spec) {
                let conflict = all.iter().find(|&&(other, (other_place, is_other_volume))| {
                    let is_same_data = || {
                        other == vm
                            || other == self.data_owner(vm)
                            || self.rename_of(vm).is_some_and(|(old, _)| old == other)
                    };
                    (is_volume || is_other_volume)
                        && paths_overlap(place.path(), other_place.path())
                        && !(place.path() == other_place.path() && is_same_data())
                });
                if let Some(&(other, _)) = conflict {
                    found.push(VolumeRejection::Overlaps {
                        vm: vm.clone(),
                        path: if is_volume { place.encode() } else { place.path().to_owned() },
                        other: other.clone(),
                    });
                }
            }
        }
        found
    }

    /// Why a VM must not start yet. A host may have been added or uncordoned since its deployment.
    pub(crate) fn undecided_host(&self, id: &VmId, vm: &Vm) -> Option<WaitingOn> {
        // An operator has abandoned the data of the earlier host.
        if self.abandoned.contains_key(id) {
            return None;
        }
        let refusal =
            self.check_one_host(id, &vm.target_generation()?.system, self.target_spec(vm)?).err()?;
        let reason = format!(
            "{refusal}; cordon the hosts without the data until it has started, or set `placement.constraints`"
        );
        Some(WaitingOn::Blocked { reason, needs_operator: true })
    }

    /// Fails if a VM's first start could take the empty directory of one host for the data on another.
    pub fn check_one_host(&self, id: &VmId, system: &str, spec: &Definition) -> Result<(), Rejection> {
        let Some(place) = spec.places().next() else { return Ok(()) };
        let owner = self.data_owner(id);
        if self.volumes_on(owner, spec).or_else(|| self.share_pin(owner, spec)).is_some() {
            return Ok(());
        }
        let needs = HostRequirement::of(system, spec);
        let hosts = self
            .nodes
            .values()
            .filter(|node| node.eligibility == Eligibility::Open && host::meets(node, &needs).is_ok());
        match hosts.map(|node| node.name.as_str()).take(3).collect::<Vec<_>>().as_slice() {
            [] | [_] => Ok(()),
            hosts => {
                let hosts = hosts.join(" or ");
                Err(VolumeRejection::WhichHost { vm: id.clone(), path: place.encode(), hosts }.into())
            }
        }
    }
}
