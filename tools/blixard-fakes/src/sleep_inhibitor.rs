//! A machine that is kept awake by whoever asks for it, and counts them.

use std::sync::Arc;

use blixard_core::ports::BoxFuture;
use blixard_core::ports::sleep_inhibitor::{InhibitError, InhibitGuard, SleepInhibitor};

/// The machine. Clones are the same one.
#[derive(Debug, Clone, Default)]
pub struct FakeSleepInhibitor(Arc<()>);

impl FakeSleepInhibitor {
    /// How many keep it awake.
    #[must_use]
    pub fn held(&self) -> usize {
        Arc::weak_count(&self.0)
    }
}

impl SleepInhibitor for FakeSleepInhibitor {
    fn keep(&self) -> BoxFuture<'_, Result<InhibitGuard, InhibitError>> {
        let lock = Arc::downgrade(&self.0);
        Box::pin(std::future::ready(Ok(InhibitGuard::holding(lock))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn it_is_kept_awake_until_that_is_let_go() {
        let machine = FakeSleepInhibitor::default();
        let awake = machine.keep().await.unwrap();
        assert_eq!(machine.held(), 1);
        drop(awake);
        assert_eq!(machine.held(), 0);
    }
}
