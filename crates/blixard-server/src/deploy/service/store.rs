//! `StoreService`: garbage collection of the nodes' Nix stores.
//!
//! ```text
//! caller ─▶ any server: forgets generations in the log ─▶ each node: removes their GC roots, then collects garbage
//! ```

mod local;
mod nodes;

use std::collections::BTreeSet;
use std::sync::Arc;

use blixard_api::v1::store_service_server::{StoreService, StoreServiceServer};
use blixard_api::v1::{
    CollectGarbageRequest, CollectGarbageResponse, CollectStoreRequest, CollectStoreResponse,
    ForgottenGeneration,
};
use blixard_core::model::command::Command;
use blixard_core::model::{ClusterState, Principal};
use blixard_core::ports::nix::{GarbageCollector, NixStore};
use blixard_core::store::gc_roots::{RootName, build_root, generation_root};
use blixard_core::vm::rules::retention::forgettable;
use blixard_model::{GenerationNumber, NodeId, VmId};
use tonic::{Request, Response, Status};

use crate::Server;
use crate::principal::CallingNode;
use crate::service::{Bounded, Reply};
use local::OwnStore;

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
}

fn views(state: &ClusterState, old: &[(VmId, GenerationNumber)]) -> Vec<ForgottenGeneration> {
    let view = |(vm, number): &(VmId, GenerationNumber)| {
        let closure = &state.vms.get(vm)?.generations.get(number)?.closure;
        let (root, nar_size) = (closure.root.to_string(), closure.nar_size);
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
