//! Checks in the scheduler that each PCI device of a host goes to only one VM, including VMs that were just placed.

use std::collections::BTreeMap;

use blixard_types::{NodeId, VmId};

use super::{Known, Planner};
use crate::model::NoDevice;
use crate::scheduler::requirements::VmRequirements;

/// Checks that no VM on the host holds a required device. Few VMs need devices, so there is no index.
pub(super) fn are_free(
    vms: &BTreeMap<VmId, Known>,
    node: NodeId,
    requirements: &VmRequirements,
) -> Result<(), NoDevice> {
    let wanted = &requirements.requirement.host.devices;
    if wanted.is_empty() {
        return Ok(());
    }
    let taken = vms.iter().filter(|(_, known)| known.host == Some(node)).find_map(|(id, known)| {
        let device = known.devices.intersection(wanted).next()?;
        Some(NoDevice::Taken { device: device.clone(), vm: id.clone() })
    });
    taken.map_or(Ok(()), Err)
}

impl Planner {
    /// Checks that the PCI devices that an unplaced VM needs are free on a host.
    pub(in crate::scheduler) fn has_devices(
        &self,
        node: NodeId,
        requirements: &VmRequirements,
    ) -> Result<(), NoDevice> {
        are_free(&self.vms, node, requirements)
    }
}
