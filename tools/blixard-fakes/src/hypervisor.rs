//! In-memory hypervisors, whose guests write all the time. Passes the same [`contract`] as the adapter.

pub mod contract;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::hypervisor::{Hypervisor, HypervisorError, Pause, RunningGuest};
use blixard_model::VmId;
use parking_lot::Mutex;

/// Clones share state. A VM has no control socket until [`Self::set_disk_full`] names it.
#[derive(Debug, Clone, Default)]
pub struct FakeHypervisor(Arc<Mutex<BTreeMap<VmId, Guest>>>);

#[derive(Debug, Default)]
struct Guest {
    /// What its disk does to a write.
    fault: Option<Pause>,
    pause: Option<Pause>,
}

impl FakeHypervisor {
    /// Fills or frees the disk of a VM's volumes. A full disk pauses the guest, and a freed one does not resume it.
    pub fn set_disk_full(&self, vm: &VmId, is_full: bool) {
        self.set_fault(vm, is_full.then_some(Pause::DiskFull));
    }

    /// Like [`Self::set_disk_full`], for a disk that fails every request.
    pub fn set_disk_broken(&self, vm: &VmId, is_broken: bool) {
        self.set_fault(vm, is_broken.then_some(Pause::DiskError));
    }

    fn set_fault(&self, vm: &VmId, fault: Option<Pause>) {
        let mut guests = self.0.lock();
        let guest = guests.entry(vm.clone()).or_default();
        (guest.fault, guest.pause) = (fault, fault.or(guest.pause));
    }

    fn with<T>(&self, vm: &VmId, work: impl FnOnce(&mut Guest) -> T) -> Result<T, HypervisorError> {
        let mut guests = self.0.lock();
        guests.get_mut(vm).map(work).ok_or(HypervisorError::NoSocket)
    }
}

#[async_trait]
impl Hypervisor for FakeHypervisor {
    async fn pause_of(&self, guest: RunningGuest) -> Result<Option<Pause>, HypervisorError> {
        self.with(&guest.vm, |guest| guest.pause)
    }

    async fn resume(&self, guest: RunningGuest) -> Result<(), HypervisorError> {
        self.with(&guest.vm, |guest| guest.pause = guest.fault)
    }

    async fn activate(&self, guest: RunningGuest) -> Result<bool, HypervisorError> {
        self.with(&guest.vm, |guest| guest.pause.take().is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn fake_passes_contract() {
        let fake = FakeHypervisor::default();
        let guest = RunningGuest { vm: "web".parse().unwrap(), directory: String::new() };
        contract::keeps(&fake, &guest, |is_full| fake.set_disk_full(&guest.vm, is_full)).await.unwrap();
    }
}
