//! In-memory interfaces and bridges. Passes the same [`contract`] as the adapter.

pub mod contract;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::taps::{NetworkError, Networks, Tap};
use blixard_model::VmId;
use parking_lot::Mutex;

/// Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeNetworks {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    foreign: BTreeSet<String>,
    bridges: BTreeSet<String>,
    taps: BTreeMap<String, (VmId, Tap)>,
}

impl FakeNetworks {
    /// A host with these bridges and foreign interfaces.
    pub fn new(bridges: &[&str], foreign: &[&str]) -> Self {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let state = State { foreign: owned(foreign), bridges: owned(bridges), taps: BTreeMap::new() };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Returns the existing taps by name.
    pub fn taps(&self) -> BTreeMap<String, (VmId, Tap)> {
        self.state.lock().taps.clone()
    }
}

impl State {
    fn check(&self, vm: &VmId, tap: &Tap) -> Result<(), NetworkError> {
        let id = tap.id.clone();
        if self.foreign.contains(&id) || self.bridges.contains(&id) {
            return Err(NetworkError::Foreign { id });
        }
        if let Some((owner, _)) = self.taps.get(&id).filter(|(owner, _)| owner != vm) {
            return Err(NetworkError::Taken { id, vm: owner.clone() });
        }
        match &tap.bridge {
            Some(bridge) if !self.bridges.contains(bridge) => {
                Err(NetworkError::NoBridge { bridge: bridge.clone() })
            }
            Some(_) | None => Ok(()),
        }
    }
}

#[async_trait]
impl Networks for FakeNetworks {
    async fn prepare(&self, vm: VmId, taps: Vec<Tap>) -> Result<(), NetworkError> {
        let mut state = self.state.lock();
        taps.iter().try_for_each(|tap| state.check(&vm, tap))?;
        state.taps.retain(|_, (owner, _)| *owner != vm);
        state.taps.extend(taps.into_iter().map(|tap| (tap.id.clone(), (vm.clone(), tap))));
        Ok(())
    }

    async fn remove(&self, vm: VmId) -> Result<(), NetworkError> {
        self.state.lock().taps.retain(|_, (owner, _)| *owner != vm);
        Ok(())
    }

    fn removal(&self, tap: &Tap) -> Vec<String> {
        vec!["remove".to_owned(), tap.id.clone()]
    }

    async fn has_link(&self, name: String) -> Result<bool, NetworkError> {
        let state = self.state.lock();
        Ok(state.foreign.contains(&name) || state.bridges.contains(&name))
    }

    async fn vms(&self) -> Result<BTreeSet<VmId>, NetworkError> {
        Ok(self.state.lock().taps.values().map(|(owner, _)| owner.clone()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn fake_passes_contract() {
        let fixture = contract::Fixture { bridge: "br0".to_owned(), foreign: "other".to_owned() };
        contract::keeps(&FakeNetworks::new(&["br0"], &["other"]), &fixture).await.unwrap();
    }
}
