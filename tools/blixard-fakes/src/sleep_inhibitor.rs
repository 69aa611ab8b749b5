//! A fake sleep inhibitor that counts its locks.

use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::sleep_inhibitor::{InhibitError, InhibitGuard, SleepInhibitor};

/// Clones share the same count.
#[derive(Debug, Clone, Default)]
pub struct FakeSleepInhibitor(Arc<()>);

impl FakeSleepInhibitor {
    /// Returns the number of inhibitor locks currently held.
    pub fn held(&self) -> usize {
        Arc::weak_count(&self.0)
    }
}

#[async_trait]
impl SleepInhibitor for FakeSleepInhibitor {
    async fn keep(&self) -> Result<InhibitGuard, InhibitError> {
        let lock = Arc::downgrade(&self.0);
        Ok(InhibitGuard::holding(lock))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lock_is_held_until_guard_is_dropped() {
        let machine = FakeSleepInhibitor::default();
        let awake = machine.keep().await.unwrap();
        assert_eq!(machine.held(), 1);
        drop(awake);
        assert_eq!(machine.held(), 0);
    }
}
