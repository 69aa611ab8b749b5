//! Devices of hosts: one vm has each, also among those that the planner has just placed.

use std::collections::BTreeMap;

use blixard_types::{NodeId, VmId};

use super::{Known, Planner};
use crate::scheduler::requirements::VmRequirements;
use crate::state_machine::state::NoDevice;

/// Whether no vm that is on a host has a device that this shape wants. Few want any, so that nothing is counted ahead.
pub(super) fn are_free(
    vms: &BTreeMap<VmId, Known>,
    node: NodeId,
    requirements: &VmRequirements,
) -> Result<(), NoDevice> {
    let wanted = &requirements.requirement.devices;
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
    /// The same, of a host and a vm that is on none.
    pub(in crate::scheduler) fn has_devices(
        &self,
        node: NodeId,
        requirements: &VmRequirements,
    ) -> Result<(), NoDevice> {
        are_free(&self.vms, node, requirements)
    }
}
