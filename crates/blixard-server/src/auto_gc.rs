//! Deletes the closures that Blixard has released when this node's Nix store is low on space.

use std::sync::Arc;
use std::time::Duration;

use blixard_core::ports::nix::{Garbage, GarbageCollector, NixStore};
use blixard_core::store::gc_roots::RootName;
use blixard_model::{StorePath, chain};

const INTERVAL: Duration = Duration::from_secs(30);
/// A collection scans the whole store, so with unchanged GC roots it is repeated only hourly. It may then find the
/// closure of a plan, or one that was still in use.
const CHECKS_SKIPPED_MAX: u32 = 120;

/// Runs until it is dropped.
pub async fn run(store: Arc<dyn NixStore>, collector: Arc<dyn GarbageCollector>, below_bytes: u64) {
    let mut auto_gc = AutoGc { store, collector, below_bytes, roots: None, skipped: 0 };
    loop {
        tokio::time::sleep(INTERVAL).await;
        auto_gc.check().await;
    }
}

struct AutoGc {
    store: Arc<dyn NixStore>,
    collector: Arc<dyn GarbageCollector>,
    below_bytes: u64,
    /// At the last collection.
    roots: Option<Vec<(RootName, StorePath)>>,
    skipped: u32,
}

impl AutoGc {
    fn free_bytes_if_low(&self) -> Option<u64> {
        self.collector.free_bytes().filter(|&free| free < self.below_bytes)
    }

    async fn check(&mut self) {
        if self.free_bytes_if_low().is_none() {
            self.roots = None;
            return;
        }
        let roots = self.store.roots().await.ok();
        if roots == self.roots && self.skipped < CHECKS_SKIPPED_MAX {
            self.skipped += 1;
            return;
        }
        (self.roots, self.skipped) = (roots, 0);
        match self.collector.collect_stale().await {
            Ok(Garbage { paths: 0, .. }) => {}
            Ok(Garbage { paths, bytes }) => {
                tracing::info!(
                    paths,
                    bytes,
                    "deleted unused closures, because the Nix store was low on space"
                );
            }
            Err(error) => tracing::warn!(error = %chain(&error), "cannot delete unused closures"),
        }
        if let Some(free) = self.free_bytes_if_low() {
            tracing::warn!(
                free_mib = free >> 20,
                "the Nix store has less free space than `storage.gc_below_mib`; run `blixard gc`, or lower \
                 `storage.keep_generations`"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use blixard_fakes::garbage::FakeCollector;
    use blixard_fakes::nix::{FakeNix, fake_store_path};

    use super::*;

    #[tokio::test]
    async fn collects_only_when_space_is_low_and_roots_have_changed_or_an_hour_has_passed() {
        let store = Arc::new(FakeNix::new());
        let collector = Arc::new(FakeCollector::with_free_bytes(100));
        let mut auto_gc = AutoGc {
            store: store.clone(),
            collector: collector.clone(),
            below_bytes: 0,
            roots: None,
            skipped: 0,
        };
        let mut collections = async |below_bytes, checks| {
            auto_gc.below_bytes = below_bytes;
            for _ in 0..checks {
                auto_gc.check().await;
            }
            collector.collections()
        };
        assert_eq!(collections(100, 3).await, [""; 0]);
        assert_eq!(collections(101, 3).await, ["stale"]);
        store.reserve_roots(vec![(RootName("vms/a/b/1".to_owned()), fake_store_path("b"))]).await.unwrap();
        assert_eq!(collections(101, 3).await, ["stale"; 2]);
        assert_eq!(collections(101, CHECKS_SKIPPED_MAX).await, ["stale"; 3]);
    }
}
