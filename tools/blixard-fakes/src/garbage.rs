//! A garbage collector that records its collections, and cannot measure garbage.

use async_trait::async_trait;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::nix::{Garbage, GarbageCollector, NixCommandError};
use blixard_core::store::gc_roots::RootName;
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub struct FakeCollector {
    free_bytes: u64,
    collections: Mutex<Vec<&'static str>>,
}

impl FakeCollector {
    pub fn with_free_bytes(free_bytes: u64) -> Self {
        Self { free_bytes, ..Self::default() }
    }

    /// The scope of each collection so far: `whole`, `own` or `stale`.
    pub fn collections(&self) -> Vec<&'static str> {
        self.collections.lock().clone()
    }

    fn record<T: Default>(&self, scope: &'static str) -> BoxFuture<'_, Result<T, NixCommandError>> {
        self.collections.lock().push(scope);
        Box::pin(async { Ok(T::default()) })
    }
}

#[async_trait]
impl GarbageCollector for FakeCollector {
    async fn dead(&self, _: Vec<RootName>) -> Result<Garbage, NixCommandError> {
        let (command, reason) = ("nix-store --gc".to_owned(), "more than 3 bytes".to_owned());
        Err(NixCommandError::Unexpected { command, reason })
    }

    async fn collect(&self) -> Result<(), NixCommandError> {
        self.record("whole").await
    }

    async fn own_dead(&self, without: Vec<RootName>) -> Result<Garbage, NixCommandError> {
        self.dead(without).await
    }

    async fn collect_own(&self) -> Result<Garbage, NixCommandError> {
        self.record("own").await
    }

    async fn collect_stale(&self) -> Result<Garbage, NixCommandError> {
        self.record("stale").await
    }

    async fn kept_bytes(&self, _: Vec<RootName>) -> Option<u64> {
        None
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(self.free_bytes)
    }
}
