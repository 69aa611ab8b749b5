//! `StoreService`: garbage collection of the nodes' Nix stores.
//!
//! ```text
//! caller ─▶ any server: forgets generations in the log ─▶ each node: removes their GC roots, then collects garbage
//! ```

mod local;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blixard_api::v1::store_service_client::StoreServiceClient;
use blixard_api::v1::store_service_server::{StoreService, StoreServiceServer};
use blixard_api::v1::{
    CollectGarbageRequest, CollectGarbageResponse, CollectStoreRequest, CollectStoreResponse,
    ForgottenGeneration, StoreGarbage,
};
use blixard_core::model::command::Command;
use blixard_core::model::{ClusterState, Node, Principal};
use blixard_core::ports::nix::{GarbageCollector, NixStore};
use blixard_core::store::gc_roots::{RootName, build_root, generation_root};
use blixard_core::vm::rules::retention::forgettable;
use blixard_model::{GenerationNumber, NodeId, VmId};
use futures_util::future::join_all;
use tonic::{Request, Response, Status};

use crate::cluster::service::find;
use crate::principal::CallingNode;
use crate::service::{Bounded, Reply};
use crate::{Server, status};
use local::OwnStore;

/// Timeout for one node's garbage collection. It is long, because garbage collection reads the whole store. A dead node
/// is detected earlier by its connection.
const GC_TIMEOUT: Duration = Duration::from_mins(25);

/// Which unreferenced Nix store paths a garbage collection removes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    WholeStore,
    OnlyBlixard,
}

/// The service for a node's Nix store.
#[derive(Clone)]
pub struct StoreApi {
    store: OwnStore,
    node: NodeKind,
}

#[derive(Clone)]
enum NodeKind {
    Server(Arc<ClusterStores>),
    /// A host without a log. The function tells from its cached list of nodes whether a caller is a server.
    Host(Arc<dyn Fn(NodeId) -> bool + Send + Sync>),
}

/// The stores of all nodes, as a server reaches them.
struct ClusterStores {
    server: Server,
    store: OwnStore,
}

pub fn store_service<T: NixStore + GarbageCollector>(
    server: &Server,
    store: Arc<T>,
) -> crate::service::StoreService {
    let store = OwnStore::new(store);
    let stores = ClusterStores { server: server.clone(), store: store.clone() };
    Bounded(StoreServiceServer::new(StoreApi { store, node: NodeKind::Server(Arc::new(stores)) }))
}

/// Creates the store service of a host that is not a server. It can collect garbage, but cannot delete generations.
pub fn host_store_service<T: NixStore + GarbageCollector>(
    store: Arc<T>,
    is_server: impl Fn(NodeId) -> bool + Send + Sync + 'static,
) -> StoreServiceServer<StoreApi> {
    StoreServiceServer::new(StoreApi {
        store: OwnStore::new(store),
        node: NodeKind::Host(Arc::new(is_server)),
    })
}

#[tonic::async_trait]
impl StoreService for StoreApi {
    async fn collect_garbage(
        &self,
        request: Request<CollectGarbageRequest>,
    ) -> Reply<CollectGarbageResponse> {
        self.cluster()?.collect(request, Scope::WholeStore).await
    }

    async fn collect_own_garbage(
        &self,
        request: Request<CollectGarbageRequest>,
    ) -> Reply<CollectGarbageResponse> {
        self.cluster()?.collect(request, Scope::OnlyBlixard).await
    }

    async fn collect_store(&self, request: Request<CollectStoreRequest>) -> Reply<CollectStoreResponse> {
        self.collect_here(request, Scope::WholeStore).await
    }

    async fn collect_own_store(&self, request: Request<CollectStoreRequest>) -> Reply<CollectStoreResponse> {
        self.collect_here(request, Scope::OnlyBlixard).await
    }
}

impl StoreApi {
    fn cluster(&self) -> Result<&ClusterStores, Status> {
        match &self.node {
            NodeKind::Server(stores) => Ok(stores),
            NodeKind::Host(_) => Err(Status::failed_precondition(
                "cluster-wide garbage collection must be started on a server",
            )),
        }
    }

    async fn collect_here(
        &self,
        request: Request<CollectStoreRequest>,
        scope: Scope,
    ) -> Reply<CollectStoreResponse> {
        let caller = request.extensions().get::<CallingNode>().map(|&CallingNode(node)| node);
        let is_allowed = match &self.node {
            // A server's gate decides about callers that are not nodes.
            NodeKind::Server(stores) => caller.is_none_or(|node| stores.server.is_server(node)),
            NodeKind::Host(is_server) => caller.is_some_and(|node| is_server(node)),
        };
        if !is_allowed {
            return Err(Status::permission_denied("only servers may start garbage collection on a node"));
        }
        self.store.collect(request.into_inner(), scope).await.map(Response::new)
    }
}

impl ClusterStores {
    async fn collect(
        &self,
        request: Request<CollectGarbageRequest>,
        scope: Scope,
    ) -> Reply<CollectGarbageResponse> {
        let (CollectGarbageRequest { request_id, dry_run, keep, node }, caller) =
            self.server.called(request)?;
        caller.audit_unless(dry_run);
        let by = caller.principal();
        if matches!(by, Some(Principal::Node { .. })) {
            return Err(Status::permission_denied("only users may start garbage collection"));
        }
        let request = self.server.request_id(&request_id)?;
        if keep == Some(0) {
            return Err(Status::invalid_argument("keep must be at least 1, for the target generation"));
        }
        self.server.linearize().await?;
        let nodes = self.chosen(&node)?;
        let count = keep.map(|keep| usize::try_from(keep).unwrap_or(usize::MAX));
        let (old, forgotten, roots) = self.server.state.read(|state| {
            let old = count.map_or_default(|keep| forgettable(state, keep));
            (old.clone(), views(state, &old), roots_of(state, &old))
        });
        if let Some(keep) = keep
            && !dry_run
            && !old.is_empty()
        {
            self.server.ask_for(request, by, Command::ForgetGenerations { keep }).await?;
        }
        let roots = roots.into_iter().map(|RootName(name)| name).collect();
        let stores = self.collect_on(nodes, &CollectStoreRequest { dry_run, roots }, scope).await;
        let node = self.server.state.read(|state| Some(state.nodes.get(&self.server.node)?.name.to_string()));
        Ok(Response::new(CollectGarbageResponse {
            node: node.unwrap_or_default(),
            forgotten,
            paths: stores.iter().map(|store| store.paths).sum(),
            bytes: stores.iter().map(|store| store.bytes).sum(),
            stores,
        }))
    }

    /// The node with the given name or ID, or all nodes if `wanted` is empty.
    fn chosen(&self, wanted: &str) -> Result<Vec<(NodeId, String)>, Status> {
        self.server.state.read(|state| {
            let only = (!wanted.is_empty()).then(|| find(state, wanted)).transpose()?;
            let is_chosen = |(id, _): &(&NodeId, &Node)| only.is_none_or(|only| **id == only);
            let nodes = state.nodes.iter().filter(is_chosen);
            Ok(nodes.map(|(id, node)| (*id, node.name.to_string())).collect())
        })
    }

    /// Runs garbage collection on these nodes concurrently, so that an unresponsive node does not delay the others.
    /// Returns one result per node, in the given order.
    async fn collect_on(
        &self,
        nodes: Vec<(NodeId, String)>,
        request: &CollectStoreRequest,
        scope: Scope,
    ) -> Vec<StoreGarbage> {
        let on_each = nodes.into_iter().map(|(node, name)| async move {
            let result =
                tokio::time::timeout(GC_TIMEOUT, self.collect_at(node, request.clone(), scope)).await;
            row(name, result.unwrap_or_else(|_| Err(timed_out())))
        });
        join_all(on_each).await
    }

    async fn collect_at(
        &self,
        node: NodeId,
        request: CollectStoreRequest,
        scope: Scope,
    ) -> Result<CollectStoreResponse, Status> {
        if node == self.server.node {
            return self.store.collect(request, scope).await;
        }
        let mut client = StoreServiceClient::new(self.server.peers.channel(node).await?);
        let mut request = Request::new(request);
        request.set_timeout(GC_TIMEOUT);
        let response = match scope {
            Scope::WholeStore => client.collect_store(request).await,
            Scope::OnlyBlixard => client.collect_own_store(request).await,
        };
        response.map(tonic::Response::into_inner)
    }
}

fn views(state: &ClusterState, old: &[(VmId, GenerationNumber)]) -> Vec<ForgottenGeneration> {
    let view = |(vm, number): &(VmId, GenerationNumber)| {
        let closure = &state.vms.get(vm)?.generations.get(number)?.closure;
        let root = closure.root.to_string();
        let nar_size = closure.nar_size;
        Some(ForgottenGeneration { vm: vm.to_string(), generation: number.0, root, nar_size })
    };
    old.iter().filter_map(view).collect()
}

/// The GC roots to remove with these VM generations: the host's root, and the builder's root unless another generation
/// of the VM comes from the same deployment.
fn roots_of(state: &ClusterState, old: &[(VmId, GenerationNumber)]) -> BTreeSet<RootName> {
    let of = |(id, number): &(VmId, GenerationNumber)| {
        let vm = state.vms.get(id)?;
        let deployment = vm.generations.get(number)?.deployment;
        let stays = |(other, generation): (&GenerationNumber, &blixard_core::model::Generation)| {
            generation.deployment == deployment && !old.contains(&(id.clone(), *other))
        };
        let shared = vm.generations.iter().any(stays);
        let name = vm.generations.get(number)?.built_as(id);
        // Both sides of a rename have the generation, so only the sweep knows when its root may go.
        let is_renaming = state.rollouts.handovers.contains_key(name);
        let build = (!shared && !is_renaming).then(|| build_root(deployment, name));
        Some([Some(generation_root(id, *number)), build].into_iter().flatten().collect::<Vec<_>>())
    };
    old.iter().filter_map(of).flatten().collect()
}

fn row(node: String, collected: Result<CollectStoreResponse, Status>) -> StoreGarbage {
    match collected {
        Ok(CollectStoreResponse { paths, bytes, roots_left, uncounted, kept_bytes, free_bytes }) => {
            let failed = String::new();
            StoreGarbage { node, paths, bytes, roots_left, failed, uncounted, kept_bytes, free_bytes }
        }
        Err(status) => {
            let failed = status::first_line(&status);
            tracing::warn!(node, failed, "garbage collection failed on a node");
            StoreGarbage { node, failed, ..StoreGarbage::default() }
        }
    }
}

fn timed_out() -> Status {
    Status::deadline_exceeded(format!("no response within {} min", GC_TIMEOUT.as_secs() / 60))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_node_gets_row_with_reason() {
        let failed = row("b".to_owned(), Err(Status::unavailable("it is gone\nand more")));
        assert_eq!((failed.node.as_str(), failed.failed.as_str(), failed.paths), ("b", "it is gone", 0));
        let done =
            CollectStoreResponse { paths: 3, bytes: 9, roots_left: 1, ..CollectStoreResponse::default() };
        let row = row("a".to_owned(), Ok(done));
        assert_eq!((row.paths, row.bytes, row.roots_left, row.failed.as_str()), (3, 9, 1, ""));
    }
}
