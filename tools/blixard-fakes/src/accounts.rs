//! In-memory per-VM accounts. An account keeps its UID after it is closed.

pub mod contract;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::accounts::{AccountError, Accounts};
use blixard_model::VmId;
use blixard_model::definition::{Account, OwnNumber};
use parking_lot::Mutex;

/// Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeAccounts(Arc<Mutex<BTreeMap<VmId, OwnNumber>>>);

#[async_trait]
impl Accounts for FakeAccounts {
    async fn open(&self, vm: VmId) -> Result<Account, AccountError> {
        let mut known = self.0.lock();
        let next = known.values().max().map_or(OwnNumber::after(0), |last| last.next());
        let account = known.entry(vm).or_insert(next).account();
        Ok(account)
    }

    async fn close(&self, _vm: VmId) -> Result<(), AccountError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn fake_passes_contract() {
        contract::keeps(&FakeAccounts::default()).await.unwrap();
    }
}
