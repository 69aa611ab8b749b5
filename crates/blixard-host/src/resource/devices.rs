//! The PCI devices that a VM gets by passthrough.

use blixard_core::model::offers;
use blixard_model::{Definition, VmId};

use super::HostFailure;
use crate::Host;

/// Gives the devices to the VM's account, and returns the device files that the hypervisor opens.
pub(crate) async fn prepare(host: &Host, vm: &VmId, spec: &Definition) -> Result<Vec<String>, HostFailure> {
    offers(&host.hello.facts.policy.devices, &spec.devices).map_err(HostFailure::of_policy)?;
    Ok(host.devices.prepare(vm.clone(), spec.account.clone(), spec.devices.clone()).await?)
}

pub(crate) async fn release(host: &Host, vm: &VmId) -> Result<(), HostFailure> {
    Ok(host.devices.release(vm.clone()).await?)
}
