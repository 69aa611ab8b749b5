//! A fake meter that returns the readings a test has set, and the contract of all meters.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::meter::{Meter, Readings, Space};
use blixard_model::VmId;
use parking_lot::Mutex;

/// Clones share their readings. The only directory is `/`.
#[derive(Debug, Clone, Default)]
pub struct FakeMeter(Arc<Mutex<Readings>>);

impl FakeMeter {
    /// Changes the readings that later measurements return.
    pub fn update(&self, change: impl FnOnce(&mut Readings)) {
        change(&mut self.0.lock());
    }
}

#[async_trait]
impl Meter for FakeMeter {
    async fn read(&self, vms: BTreeSet<VmId>) -> Readings {
        let mut readings = self.0.lock().clone();
        readings.vms.retain(|vm, _| vms.contains(vm));
        readings
    }

    async fn space(&self, directory: String) -> Option<Space> {
        let space = Space { available_bytes: 1000, size_bytes: 4000, inodes: None };
        (directory == "/").then_some(space)
    }
}

/// Checks a meter on whose machine `running` runs and `stopped` does not.
///
/// # Panics
/// Panics if the meter breaks the contract.
pub async fn contract(meter: &dyn Meter, running: VmId, stopped: VmId) {
    let readings = meter.read([running.clone(), stopped].into()).await;
    assert_eq!(readings.vms.into_keys().collect::<Vec<_>>(), [running]);
    assert_eq!(meter.read(BTreeSet::new()).await.vms.len(), 0);
    let root = meter.space("/".to_owned()).await;
    assert!(root.is_some_and(|space| space.available_bytes <= space.size_bytes), "{root:?}");
    assert_eq!(meter.space("/no/such/directory".to_owned()).await, None);
}

#[cfg(test)]
mod tests {
    use blixard_core::ports::meter::VmReading;

    use super::*;

    #[tokio::test]
    async fn fake_meets_contract() {
        let meter = FakeMeter::default();
        meter.update(|readings| readings.vms = [("web".parse().unwrap(), VmReading::default())].into());
        contract(&meter, "web".parse().unwrap(), "db".parse().unwrap()).await;
    }
}
