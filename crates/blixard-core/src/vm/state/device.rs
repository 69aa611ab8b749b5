//! The devices that a host offers to VMs, and which VM has each.
//!
//! A PCI address is built into a runner, and means a different device on each host. So two VMs can use the same address
//! on different hosts. Unlike a [`blixard_model::definition::Claim`], it is not unique across the cluster. The same
//! rules keep VMs apart that share a claim, such as the name of a tap.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::definition::{Claim, Interface, InterfaceKind};
use blixard_model::{Definition, NodeId, VmId};
use serde::{Deserialize, Serialize};

use crate::model::{ClusterState, Feature, Restart, Vm};

/// Why a host cannot pass a PCI device through to a VM.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NoDevice {
    #[error("the host does not offer device {device} to VMs: add it to the host's `devices`")]
    NotNamed { device: String },
    /// Another VM on the host has the PCI device, or is about to.
    #[error("the host has assigned device {device} to VM {vm}")]
    Taken { device: String, vm: VmId },
    /// Since version 12.
    #[error("VM {vm} has {claim} on this host")]
    Claimed { claim: String, vm: VmId },
}

impl NoDevice {
    pub(crate) fn claimed(claim: &Claim, vm: &VmId) -> Self {
        Self::Claimed { claim: claim.stored_text(), vm: vm.clone() }
    }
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

/// The claims that two VMs on one host must not share.
pub(crate) fn host_claims(spec: &Definition) -> BTreeSet<Claim> {
    spec.claims().into_iter().filter(|claim| concerns_one_host(spec, claim)).collect()
}

pub(crate) fn concerns_one_host(spec: &Definition, claim: &Claim) -> bool {
    let is_routed =
        |interface: &Interface| interface.kind == InterfaceKind::Tap && interface.bridge.is_none();
    match claim {
        Claim::Interface(_) | Claim::VsockCid(_) => true,
        Claim::Mac(mac) => spec
            .interfaces
            .iter()
            .any(|interface| interface.mac.eq_ignore_ascii_case(mac) && is_routed(interface)),
        Claim::Port(..) => false,
    }
}

impl ClusterState {
    /// The PCI devices that a VM holds on its host.
    pub(crate) fn devices_of(&self, vm: &Vm) -> BTreeSet<String> {
        self.held_specs(vm, None).flat_map(|spec| spec.devices.iter().cloned()).collect()
    }

    pub(crate) fn host_claims_of(&self, vm: &Vm) -> BTreeSet<Claim> {
        self.held_specs(vm, None).flat_map(host_claims).collect()
    }

    /// The specs whose devices a VM holds: the running one until it stops, and `defined` or else the target.
    fn held_specs<'a>(
        &'a self,
        vm: &'a Vm,
        defined: Option<&'a Definition>,
    ) -> impl Iterator<Item = &'a Definition> {
        let target = if vm.restart == Restart::Leaves { None } else { self.target_spec(vm) };
        self.spec_that_runs(vm).into_iter().chain(defined.or(target))
    }

    /// Checks that a spec's PCI devices and claims are free on a host, once the deployment's new VM definitions
    /// (`defined`) are applied.
    pub(crate) fn check_devices(
        &self,
        defined: &BTreeMap<&VmId, &Definition>,
        node: NodeId,
        id: &VmId,
        spec: &Definition,
    ) -> Result<(), NoDevice> {
        let claims = if self.has(Feature::HostClaims) { host_claims(spec) } else { BTreeSet::new() };
        if spec.devices.is_empty() && claims.is_empty() {
            return Ok(());
        }
        for (other, vm) in self.vms.on(node).into_iter().filter(|&(other, _)| other != id) {
            let held: Vec<_> = self.held_specs(vm, defined.get(other).copied()).collect();
            let is_held = |device: &&String| held.iter().any(|spec| spec.devices.contains(device));
            if let Some(device) = spec.devices.iter().find(is_held) {
                return Err(NoDevice::Taken { device: device.clone(), vm: other.clone() });
            }
            if let Some(claim) = held.into_iter().flat_map(host_claims).find(|claim| claims.contains(claim)) {
                return Err(NoDevice::claimed(&claim, other));
            }
        }
        Ok(())
    }
}
