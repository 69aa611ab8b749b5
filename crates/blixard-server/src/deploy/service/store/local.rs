//! Garbage collection of this node's own store. This is the only store operation that a host without the `server` role
//! serves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blixard_api::v1::{CollectStoreRequest, CollectStoreResponse};
use blixard_core::ports::nix::{Garbage, GarbageCollector, NixCommandError, NixStore};
use blixard_core::store::gc_roots::RootName;
use tonic::Status;

use super::Scope;
use crate::status;

/// How long to wait for the host agent and the builder to remove the GC roots of VM generations that were deleted from
/// the cluster state.
const ROOT_REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// This node's Nix store and its garbage collector.
#[derive(Clone)]
pub(crate) struct OwnStore {
    store: Arc<dyn NixStore>,
    collector: Arc<dyn GarbageCollector>,
}

impl OwnStore {
    pub(crate) fn new<T: NixStore + GarbageCollector>(store: Arc<T>) -> Self {
        Self { collector: Arc::clone(&store) as Arc<dyn GarbageCollector>, store }
    }

    /// Collects garbage, or only measures it in a dry run.
    pub(super) async fn collect(
        &self,
        request: CollectStoreRequest,
        scope: Scope,
    ) -> Result<CollectStoreResponse, Status> {
        let roots: BTreeSet<RootName> = request.roots.into_iter().map(RootName).collect();
        let mut left = self.present(&roots).await?;
        let without = if request.dry_run {
            std::mem::take(&mut left)
        } else {
            left = self.wait_for_roots(&roots).await?;
            Vec::new()
        };
        let kept_bytes = self.collector.kept_bytes(without.clone()).await;
        let removed = match scope {
            Scope::WholeStore => remove(self.collector.as_ref(), without, request.dry_run).await,
            Scope::OnlyBlixard if request.dry_run => self.collector.own_dead(without).await.map(Some),
            Scope::OnlyBlixard => self.collector.collect_own().await.map(Some),
        };
        let removed = removed.map_err(|error| status::nix_command(&error))?;
        let Garbage { paths, bytes } = removed.unwrap_or_default();
        let roots_left = left.len() as u64;
        Ok(CollectStoreResponse {
            paths,
            bytes,
            roots_left,
            uncounted: removed.is_none(),
            kept_bytes,
            free_bytes: self.collector.free_bytes(),
        })
    }

    /// Which of the given GC roots exist on this node.
    async fn present(&self, roots: &BTreeSet<RootName>) -> Result<Vec<RootName>, Status> {
        let here = self.store.roots().await.map_err(|error| status::root(&error))?;
        Ok(here.into_iter().map(|(name, _)| name).filter(|name| roots.contains(name)).collect())
    }

    /// Waits for the owners of these GC roots to remove them. Returns the roots that remain after the timeout.
    async fn wait_for_roots(&self, roots: &BTreeSet<RootName>) -> Result<Vec<RootName>, Status> {
        let gone = async {
            while !self.present(roots).await?.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(Vec::new())
        };
        match tokio::time::timeout(ROOT_REMOVAL_TIMEOUT, gone).await {
            Ok(gone) => gone,
            Err(_) => self.present(roots).await,
        }
    }
}

/// Measures the garbage in the Nix store, and collects it unless this is a dry run. If measuring fails, collection
/// still runs and the result is `None`, because such a failure tends to happen when space is most needed.
async fn remove(
    collector: &dyn GarbageCollector,
    without: Vec<RootName>,
    dry_run: bool,
) -> Result<Option<Garbage>, NixCommandError> {
    let counted = collector.dead(without).await;
    if dry_run {
        return counted.map(Some);
    }
    collector.collect().await?;
    if let Err(error) = &counted {
        tracing::warn!(error = %blixard_model::chain(error), "collected garbage, but cannot measure how much");
    }
    Ok(counted.ok())
}

#[cfg(test)]
mod tests {
    use blixard_fakes::garbage::FakeCollector;

    use super::*;

    #[tokio::test]
    async fn garbage_is_collected_when_measuring_fails() {
        let store = FakeCollector::default();
        remove(&store, Vec::new(), true).await.unwrap_err();
        assert!(store.collections().is_empty(), "a dry run removes nothing");
        assert_eq!(remove(&store, Vec::new(), false).await.unwrap(), None);
        assert_eq!(store.collections(), ["whole"]);
    }
}
