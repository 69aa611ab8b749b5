//! Garbage collection of this node's own store. This is the only store operation that a host without the `server` role
//! serves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::ports::nix::{Garbage, GarbageCollector, NixCommandError, NixStore};
use blixard_core::store::gc_roots::RootName;
use blixard_proto::v1::store_service_server::{StoreService, StoreServiceServer};
use blixard_proto::v1::{
    CollectGarbageRequest, CollectGarbageResponse, CollectStoreRequest, CollectStoreResponse,
};
use blixard_types::NodeId;
use tonic::{Request, Response, Status};

use super::{CallingNode, Scope};
use crate::status;

/// How long to wait for the host agent and the builder to remove the GC roots of VM generations that were deleted from
/// the cluster state.
const ROOT_REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// This node's Nix store and its garbage collector.
#[derive(Clone)]
pub(in crate::service) struct OwnStore {
    store: Arc<dyn NixStore>,
    collector: Arc<dyn GarbageCollector>,
}

impl OwnStore {
    pub(in crate::service) fn new<T: NixStore + GarbageCollector>(store: Arc<T>) -> Self {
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
        tracing::warn!(error = %blixard_types::chain(error), "collected garbage, but cannot measure how much");
    }
    Ok(counted.ok())
}

/// Whether a node is a server, according to this node's cached list of the cluster's nodes.
type IsServer = Arc<dyn Fn(NodeId) -> bool + Send + Sync>;

/// The Nix store service of a host that is not a server. It can collect garbage, but cannot delete VM generations from
/// the cluster state.
#[derive(Clone)]
pub struct HostStoreApi {
    store: OwnStore,
    is_server: IsServer,
}

/// Creates the store service of a host that is not a server.
#[must_use]
pub fn host_store_service<T: NixStore + GarbageCollector>(
    store: Arc<T>,
    is_server: impl Fn(NodeId) -> bool + Send + Sync + 'static,
) -> StoreServiceServer<HostStoreApi> {
    StoreServiceServer::new(HostStoreApi { store: OwnStore::new(store), is_server: Arc::new(is_server) })
}

#[tonic::async_trait]
impl StoreService for HostStoreApi {
    async fn collect_garbage(
        &self,
        _: Request<CollectGarbageRequest>,
    ) -> Result<Response<CollectGarbageResponse>, Status> {
        Err(Status::failed_precondition("cluster-wide garbage collection must be started on a server"))
    }

    async fn collect_own_garbage(
        &self,
        request: Request<CollectGarbageRequest>,
    ) -> Result<Response<CollectGarbageResponse>, Status> {
        self.collect_garbage(request).await
    }

    async fn collect_store(
        &self,
        request: Request<CollectStoreRequest>,
    ) -> Result<Response<CollectStoreResponse>, Status> {
        self.collect_here(request, Scope::WholeStore).await
    }

    async fn collect_own_store(
        &self,
        request: Request<CollectStoreRequest>,
    ) -> Result<Response<CollectStoreResponse>, Status> {
        self.collect_here(request, Scope::OnlyBlixard).await
    }
}

impl HostStoreApi {
    async fn collect_here(
        &self,
        request: Request<CollectStoreRequest>,
        scope: Scope,
    ) -> Result<Response<CollectStoreResponse>, Status> {
        let caller = request.extensions().get::<CallingNode>();
        if !caller.is_some_and(|&CallingNode(node)| (self.is_server)(node)) {
            return Err(Status::permission_denied("only servers may start garbage collection on a node"));
        }
        self.store.collect(request.into_inner(), scope).await.map(Response::new)
    }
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
