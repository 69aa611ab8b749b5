//! `MonitoringService`: the cluster's health, and the resources that its VMs and hosts use.
//!
//! [`probe`] observes the quorum and the other nodes. Responses are functions of that observation and of this server's
//! copy of the state, so no method needs a quorum.

mod events;
pub(super) mod findings;
mod groups;
mod health;
mod liveness;
mod overview;
mod page;
mod probe;
#[cfg(test)]
mod tests;
mod usage;
mod view;

use std::collections::BTreeSet;
use std::sync::Arc;

use blixard_core::model::access::TenantRole;
use blixard_core::scheduler::Planner;
use blixard_proto::v1::monitoring_service_server::MonitoringService;
use blixard_proto::v1::{
    ClusterHealth, ClusterHealthRequest, OverviewRequest, OverviewResponse, RecentEventsRequest,
    RecentEventsResponse, SearchGroupsRequest, SearchGroupsResponse, SearchVmsRequest, SearchVmsResponse,
    UsageHistory, UsageHistoryRequest, UsageRequest, UsageResponse,
};
use blixard_proto::vm_id;
use blixard_types::NodeId;
use tokio::sync::Mutex;
use tonic::{Request, Response, Status};

use super::console::ConsoleAccess;
use crate::{Caller, Server};
use probe::Prober;
use view::ClusterView;

/// Finds the nodes that are lost or do not respond. Keep it between calls: each probes only some of the silent hosts.
#[derive(Default)]
pub struct DownNodes(Prober);

impl DownNodes {
    /// Takes up to a second if a node is dead.
    pub async fn find(&self, server: &Server) -> BTreeSet<NodeId> {
        let observed = self.0.observe(server).await;
        server.state.read(|state| {
            let lost = state.nodes.iter().filter(|(_, node)| view::is_lost(state, node)).map(|(id, _)| id);
            lost.chain(&observed.silent).copied().collect()
        })
    }
}

#[derive(Clone)]
pub struct MonitoringApi {
    server: Server,
    hosts: Arc<dyn ConsoleAccess>,
    prober: Arc<Prober>,
    /// Explains why VMs are pending. It is kept while there are any, because building it visits every VM.
    planner: Arc<Mutex<Option<Planner>>>,
}

impl MonitoringApi {
    pub(super) fn new(server: Server, hosts: Arc<dyn ConsoleAccess>) -> Self {
        Self { server, hosts, prober: Arc::default(), planner: Arc::default() }
    }

    /// Responses visit every VM. They are computed one at a time on a blocking thread, so that they cannot delay leases.
    async fn read<T: Send + 'static>(
        &self,
        caller: Caller,
        respond: impl FnOnce(&ClusterView<'_>) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let observed = self.prober.observe(&self.server).await;
        let (raft, now) = (self.server.log.raft_status(), self.server.clock.wall());
        let mut planner = Arc::clone(&self.planner).lock_owned().await;
        let state_store = Arc::clone(&self.server.state);
        let response = tokio::task::spawn_blocking(move || {
            state_store.read(|state| {
                let has_pending = state.vms.values().any(|vm| vm.run.host().is_none() && vm.wanted());
                *planner = has_pending.then(|| planner.take().unwrap_or_else(|| Planner::of(state)));
                let waiting =
                    planner.as_mut().map(|planner| planner.plan(state, now).waiting).unwrap_or_default();
                respond(&ClusterView {
                    state,
                    caller: &caller,
                    observed: &observed,
                    raft: &raft,
                    waiting,
                    now,
                })
            })
        });
        response.await.map_err(|_| Status::internal("the monitoring task ended unexpectedly"))?
    }
}

#[tonic::async_trait]
impl MonitoringService for MonitoringApi {
    async fn health(
        &self,
        request: Request<ClusterHealthRequest>,
    ) -> Result<Response<ClusterHealth>, Status> {
        let (request, caller) = self.server.called(request)?;
        self.read(caller, move |view| Ok(health::health(view, request))).await.map(Response::new)
    }

    async fn overview(
        &self,
        request: Request<OverviewRequest>,
    ) -> Result<Response<OverviewResponse>, Status> {
        let (request, caller) = self.server.called(request)?;
        self.read(caller, move |view| overview::nodes(view, &request)).await.map(Response::new)
    }

    async fn search_vms(
        &self,
        request: Request<SearchVmsRequest>,
    ) -> Result<Response<SearchVmsResponse>, Status> {
        let (request, caller) = self.server.called(request)?;
        self.read(caller, move |view| overview::vms(view, &request)).await.map(Response::new)
    }

    async fn search_groups(
        &self,
        request: Request<SearchGroupsRequest>,
    ) -> Result<Response<SearchGroupsResponse>, Status> {
        let (request, caller) = self.server.called(request)?;
        self.read(caller, move |view| groups::search(view, &request)).await.map(Response::new)
    }

    async fn usage(&self, request: Request<UsageRequest>) -> Result<Response<UsageResponse>, Status> {
        let (request, caller) = self.server.called(request)?;
        let rows = self.read(caller, move |view| usage::rows(view, &request)).await?;
        Ok(Response::new(usage::measure(&*self.hosts, rows).await))
    }

    async fn history(&self, request: Request<UsageHistoryRequest>) -> Result<Response<UsageHistory>, Status> {
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        caller.require_on(&vm, TenantRole::Viewer)?;
        let id = vm.clone();
        match self.read(caller, move |view| usage::host_of(view, &id)).await? {
            Some(host) => usage::history(&*self.hosts, &host, &vm).await.map(Response::new),
            None => Ok(Response::new(UsageHistory::default())),
        }
    }

    async fn recent_events(
        &self,
        request: Request<RecentEventsRequest>,
    ) -> Result<Response<RecentEventsResponse>, Status> {
        let (request, caller) = self.server.called(request)?;
        self.server.state.read(|state| events::recent(state, &caller, &request)).map(Response::new)
    }
}
