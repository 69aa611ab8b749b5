//! The devices that a host offers to VMs, and which VM has each.
//!
//! A PCI address is built into a runner, and means a different device on each host. So two VMs can use the same address
//! on different hosts. Unlike a [`blixard_types::spec::Claim`], it is not unique across the cluster.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::{NodeId, Spec, VmId};
use serde::{Deserialize, Serialize};

use super::{ClusterState, Restart, Vm};

/// Why a host cannot pass a PCI device through to a VM.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NoDevice {
    #[error("the host does not offer device {device} to VMs: add it to the host's `devices`")]
    NotNamed { device: String },
    /// Another VM on the host has the PCI device, or is about to.
    #[error("the host has assigned device {device} to VM {vm}")]
    Taken { device: String, vm: VmId },
}

/// Checks that a host offers all wanted devices.
/// Names the first device that it does not offer.
pub fn offers<'a>(
    given: &BTreeSet<String>,
    wanted: impl IntoIterator<Item = &'a String>,
) -> Result<(), NoDevice> {
    match wanted.into_iter().find(|device| !given.contains(*device)) {
        Some(device) => Err(NoDevice::NotNamed { device: device.clone() }),
        None => Ok(()),
    }
}

impl ClusterState {
    /// The PCI devices that a VM holds on its host.
    pub(crate) fn devices_of(&self, vm: &Vm) -> BTreeSet<String> {
        self.devices_with(vm, self.target_spec(vm).filter(|_| vm.restart != Restart::Leaves))
    }

    /// The PCI devices that a VM holds if it is to run `next`. The running generation keeps its devices until it stops.
    fn devices_with(&self, vm: &Vm, next: Option<&Spec>) -> BTreeSet<String> {
        let specs = self.spec_that_runs(vm).into_iter().chain(next);
        specs.flat_map(|spec| spec.devices.iter().cloned()).collect()
    }

    /// Checks that a spec's PCI devices are free on a host, once the deployment's new VM definitions (`defined`) are
    /// applied.
    pub(crate) fn check_devices(
        &self,
        defined: &BTreeMap<&VmId, &Spec>,
        node: NodeId,
        id: &VmId,
        spec: &Spec,
    ) -> Result<(), NoDevice> {
        if spec.devices.is_empty() {
            return Ok(());
        }
        for (other, of) in self.vms.on(node).into_iter().filter(|&(other, _)| other != id) {
            let next = defined.get(other);
            let has = next.map_or_else(|| self.devices_of(of), |spec| self.devices_with(of, Some(spec)));
            if let Some(device) = spec.devices.iter().find(|device| has.contains(*device)) {
                return Err(NoDevice::Taken { device: device.clone(), vm: other.clone() });
            }
        }
        Ok(())
    }
}
