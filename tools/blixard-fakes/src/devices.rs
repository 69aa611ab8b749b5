//! In-memory PCI devices and IOMMU groups. Passes the same [`contract`] as the adapter.

pub mod contract;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::devices::{DeviceError, Devices};
use blixard_model::VmId;
use blixard_model::definition::Account;
use parking_lot::Mutex;

/// A device in its initial state.
#[derive(Debug, Clone, Copy)]
pub struct Device {
    /// The PCI address.
    pub address: &'static str,
    /// The IOMMU group, if the IOMMU is enabled.
    pub group: Option<u32>,
    /// The host's driver for the device.
    pub driver: &'static str,
}

/// Clones share state. The default has no devices.
#[derive(Debug, Clone, Default)]
pub struct FakeDevices(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    devices: BTreeMap<String, Device>,
    /// Devices that have been unbound from the host's driver.
    free: BTreeSet<String>,
    given: BTreeMap<u32, VmId>,
}

impl FakeDevices {
    pub fn new(devices: &[Device]) -> Self {
        let devices = devices.iter().map(|device| (device.address.to_owned(), *device)).collect();
        Self(Arc::new(Mutex::new(State { devices, ..State::default() })))
    }

    fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        work(&mut self.0.lock())
    }
}

impl State {
    /// Returns the device's group if the VM can claim it, given that it also gets `devices`.
    fn group_of(&self, vm: &VmId, device: &str, devices: &[String]) -> Result<u32, DeviceError> {
        let device = device.to_owned();
        let Some(known) = self.devices.get(&device) else { return Err(DeviceError::NotThere { device }) };
        let Some(group) = known.group else { return Err(DeviceError::NoIommu { device }) };
        if let Some(owner) = self.given.get(&group).filter(|owner| *owner != vm) {
            return Err(DeviceError::Taken { device, vm: owner.clone() });
        }
        let is_in_use = |(other, of): &(&String, &Device)| {
            of.group == Some(group) && !self.free.contains(*other) && !devices.contains(other)
        };
        match self.devices.iter().find(is_in_use) {
            Some((other, of)) => {
                Err(DeviceError::InUse { device, other: other.clone(), driver: of.driver.to_owned() })
            }
            None => Ok(group),
        }
    }
}

#[async_trait]
impl Devices for FakeDevices {
    async fn prepare(
        &self,
        vm: VmId,
        _: Option<Account>,
        devices: Vec<String>,
    ) -> Result<Vec<String>, DeviceError> {
        let nodes: Result<Vec<String>, DeviceError> = self.with(|state| {
            let groups = devices.iter().map(|device| state.group_of(&vm, device, &devices));
            let groups = groups.collect::<Result<BTreeSet<u32>, _>>()?;
            state.given.retain(|_, owner| *owner != vm);
            state.given.extend(groups.iter().map(|&group| (group, vm.clone())));
            state.free.extend(devices);
            let container = (!groups.is_empty()).then(|| "vfio".to_owned());
            let opened = container.into_iter().chain(groups.iter().map(ToString::to_string));
            Ok(opened.map(|name| format!("/dev/vfio/{name}")).collect())
        });
        nodes
    }

    async fn release(&self, vm: VmId) -> Result<(), DeviceError> {
        self.with(|state| state.given.retain(|_, owner| *owner != vm));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn fake_passes_contract() {
        contract::keeps(&FakeDevices::new(&contract::FIXTURE)).await.unwrap();
    }
}
