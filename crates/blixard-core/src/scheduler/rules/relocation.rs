//! Decides whether placed VMs can run their new generation on their current host.
//!
//! A VM stays if its host meets the new requirements and has the capacity, all of its volumes, and its devices free.
//! Otherwise it moves, if another host is eligible. If none is, the deployment is rejected, so that no VM is stopped
//! for a generation that cannot run anywhere.

use std::collections::BTreeMap;

use blixard_model::definition::VolumeKind;
use blixard_model::{Definition, NodeId, VmId};

use super::host::{self, HostRequirement};
use crate::model::command::VmDefinition;
use crate::model::rejection::Rejection;
use crate::model::{ClusterState, Restart, Usage, Vm};

impl ClusterState {
    /// The VMs whose new definition cannot run on their current host.
    pub(crate) fn leaving(&self, vms: &[VmDefinition], defined: &BTreeMap<&VmId, &Definition>) -> Vec<VmId> {
        let leaves = |definition: &&VmDefinition| {
            !self.stays(defined, &definition.vm, &definition.system, &definition.spec)
        };
        vms.iter().filter(leaves).map(|definition| definition.vm.clone()).collect()
    }

    /// Whether a VM can run this spec on its current host. True if it has no host.
    pub(crate) fn stays(
        &self,
        defined: &BTreeMap<&VmId, &Definition>,
        id: &VmId,
        system: &str,
        spec: &Definition,
    ) -> bool {
        let placed = self.vms.get(id).and_then(|vm| Some((vm, vm.run.host()?)));
        let Some((vm, node)) = placed else { return true };
        if vm.restart == Restart::Leaves
            || self.rollouts.swapped.contains(id) && spec.surge_obstacle().is_some()
        {
            return false;
        }
        // A host that already fails the requirements of the VM's old generation does not force the VM to move for the
        // new one.
        let host = self.nodes.get(&node).filter(|host| host::meets_target(self, vm, host).is_ok());
        let suits = host.is_none_or(|host| host::meets(host, &HostRequirement::of(system, spec)).is_ok());
        let had_volumes = self.target_spec(vm).is_none_or(|spec| self.has_volumes(id, spec, node));
        let has_volumes = !had_volumes || self.has_volumes(id, spec, node);
        let has_devices = self.check_devices(defined, node, id, spec).is_ok();
        suits && has_volumes && has_devices && self.check_growth_there(defined, id, spec).is_ok()
    }

    /// Checks that the growth of each VM with local volumes, and of its volumes, fits on its host, because such a VM
    /// cannot move.
    pub(crate) fn growth_refusals(&self, defined: &BTreeMap<&VmId, &Definition>) -> Vec<Rejection> {
        let mut found = Vec::new();
        for (&id, &spec) in defined {
            let placed = self.vms.get(id).and_then(|vm| vm.run.host());
            let Some(node) = self.volumes_on(id, spec) else { continue };
            let new = self.new_volumes(id, spec);
            if placed == Some(node) {
                found.extend(self.check_growth_there(defined, id, spec).err());
            } else if self.volumes_grow(id, spec) || new.disk_mib > 0 {
                let disk_mib = new.disk_mib + self.images_then(defined, id, node);
                found.extend(self.check_capacity_then(defined, id, node, Usage { disk_mib, ..new }).err());
            }
        }
        found
    }

    /// Checks that a VM that grows still fits on its host.
    pub(crate) fn check_growth_there(
        &self,
        defined: &BTreeMap<&VmId, &Definition>,
        id: &VmId,
        spec: &Definition,
    ) -> Result<(), Rejection> {
        let placed = self.vms.get(id).and_then(|vm| Some((vm, vm.run.host()?)));
        let Some((vm, node)) = placed else { return Ok(()) };
        let takes = self.usage_of(id, vm);
        let then = self.usage_with(id, vm, Some(spec));
        let volumes_grow = self.volumes_on(id, spec) == Some(node) && self.volumes_grow(id, spec);
        let more_disk = volumes_grow || then.disk_mib > takes.disk_mib;
        if !more_disk && takes.at_least(then) == takes {
            return Ok(());
        }
        // The VM keeps the disk space that it has, even if the host is now overcommitted.
        let disk_mib = if more_disk { then.disk_mib + self.images_then(defined, id, node) } else { 0 };
        self.check_capacity_then(defined, id, node, Usage { disk_mib, ..then })
    }

    fn new_volumes(&self, id: &VmId, spec: &Definition) -> Usage {
        self.needs(id, spec).without(Usage::of(spec))
    }

    /// Checks that `wanted` fits on a host alongside the other VMs, as they will be after the deployment.
    fn check_capacity_then(
        &self,
        defined: &BTreeMap<&VmId, &Definition>,
        id: &VmId,
        node: NodeId,
        wanted: Usage,
    ) -> Result<(), Rejection> {
        let session = self.nodes.get(&node).and_then(|node| node.session.as_ref());
        let Some(session) = session else { return Ok(()) };
        let others = self.vms.on(node).into_iter().filter(|&(other, _)| other != id);
        let then = |(other, record): (&VmId, &Vm)| match defined.get(other) {
            Some(spec) => self.usage_with(other, record, Some(spec)),
            None => self.usage_of(other, record),
        };
        let used = others.map(then).fold(self.data.arriving_on(node), Usage::and);
        let others = self.volumes.keys().filter(|&other| other != id);
        let images_mib: u64 = others.map(|other| self.images_then(defined, other, node)).sum();
        let disk_mib = images_mib + self.unattached_on(node);
        let used = used.and(Usage { disk_mib, ..Usage::default() });
        let fits = session.facts.capacity().fits(used, wanted);
        fits.map_err(|shortage| self.no_room(id, node, shortage))
    }

    fn volumes_grow(&self, id: &VmId, spec: &Definition) -> bool {
        self.local_volumes(id, spec)
            .any(|(_, wanted, record)| record.is_some_and(|record| wanted.counted_mib() > record.size_mib))
    }

    /// The size of a VM's volumes on a host after the deployment, in MiB.
    fn images_then(&self, defined: &BTreeMap<&VmId, &Definition>, id: &VmId, node: NodeId) -> u64 {
        let wanted: BTreeMap<_, _> = defined
            .get(id)
            .into_iter()
            .flat_map(|spec| spec.volumes_of(VolumeKind::Local))
            .map(|(name, volume)| (name, volume.counted_mib()))
            .collect();
        let there = self.volumes_of(id).filter(|(_, record)| record.node == node && record.disk_mib() > 0);
        there.map(|(name, record)| wanted.get(name).copied().unwrap_or_default().max(record.disk_mib())).sum()
    }
}
