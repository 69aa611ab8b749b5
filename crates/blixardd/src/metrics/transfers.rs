//! Counts the closures that a host fetches from other nodes.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use blixard_core::ports::closure::{ClosureFetcher, FetchError, FetchProgress, HeldClosure};
use blixard_core::store::transfer::TransferProgress;
use blixard_model::{ClosureRef, NodeId, VmId};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Wraps a closure fetcher.
pub struct MeteredFetcher {
    inner: Arc<dyn ClosureFetcher>,
    active: Gauge,
    bytes: Counter,
    succeeded: Counter,
    failed: Counter,
    cancelled: Counter,
}

impl MeteredFetcher {
    pub fn register(inner: Arc<dyn ClosureFetcher>, registry: &mut Registry) -> Self {
        let (active, bytes) = (Gauge::default(), Counter::default());
        let results = Family::<_, Counter>::default();
        let [succeeded, failed, cancelled] = ["succeeded", "failed", "cancelled"]
            .map(|result| results.get_or_create_owned(&[("result", result)]));
        registry.register("transfers", "Finished closure fetches", results);
        registry.register("transfers_active", "Closure fetches in progress", active.clone());
        let help = "Size of the fetched store paths, including reused blocks";
        registry.register("transfer_received_bytes", help, bytes.clone());
        Self { inner, active, bytes, succeeded, failed, cancelled }
    }
}

#[async_trait]
impl ClosureFetcher for MeteredFetcher {
    async fn fetch(
        &self,
        vm: VmId,
        closure: ClosureRef,
        peers: Vec<NodeId>,
        progress: FetchProgress,
    ) -> Result<HeldClosure, FetchError> {
        let (bytes, counted) = (self.bytes.clone(), AtomicU64::new(0));
        let count = move |now: TransferProgress| {
            let (received, _) = now.bytes;
            bytes.inc_by(received.saturating_sub(counted.fetch_max(received, Ordering::Relaxed)));
            progress(now);
        };
        self.active.inc();
        // The guard also counts a fetch that is cancelled, which drops this future.
        let mut result = DropGuard::new(&self.cancelled, |result| {
            self.active.dec();
            result.inc();
        });
        let held = self.inner.fetch(vm, closure, peers, Arc::new(count)).await;
        *result = if held.is_ok() { &self.succeeded } else { &self.failed };
        drop(result);
        held
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::metrics::testing::{Scraped, closure};

    /// Receives 30 bytes in two steps, and yields once before it succeeds.
    struct TwoSteps;

    #[async_trait]
    impl ClosureFetcher for TwoSteps {
        async fn fetch(
            &self,
            _: VmId,
            _: ClosureRef,
            peers: Vec<NodeId>,
            progress: FetchProgress,
        ) -> Result<HeldClosure, FetchError> {
            peers.first().ok_or(FetchError::NoPeers)?;
            progress(TransferProgress { paths: (1, 2), bytes: (10, 30) });
            tokio::task::yield_now().await;
            progress(TransferProgress { paths: (2, 2), bytes: (30, 30) });
            Ok(HeldClosure(Box::new(())))
        }
    }

    #[tokio::test]
    async fn each_fetch_counts_once_with_its_bytes() {
        let mut registry = Registry::default();
        let fetcher = MeteredFetcher::register(Arc::new(TwoSteps), &mut registry);
        let fetch = |peers| fetcher.fetch("web".parse().unwrap(), closure(), peers, Arc::new(|_| ()));
        let get = |series: &str| Scraped::of_registry(&registry).get(series);
        fetch(vec![NodeId(2)]).await.unwrap();
        fetch(vec![]).await.unwrap_err();
        let mut unfinished = fetch(vec![NodeId(2)]);
        assert!((&mut unfinished).now_or_never().is_none());
        assert_eq!(get("transfers_active"), Some(1.0));
        drop(unfinished);
        assert_eq!((get("transfers_active"), get("transfer_received_bytes_total")), (Some(0.0), Some(40.0)));
        for result in ["succeeded", "failed", "cancelled"] {
            assert_eq!(get(&format!("transfers_total{{result={result}}}")), Some(1.0), "{result}");
        }
    }
}
