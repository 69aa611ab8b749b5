//! `MonitoringService`: the cluster's health, and the resources that its VMs and hosts use.

mod events;
mod groups;
mod health;
mod overview;
mod page;
#[cfg(test)]
mod tests;
mod usage;
mod view;

use std::sync::Arc;

use blixard_api::v1::monitoring_service_server::MonitoringService;
use blixard_api::v1::{
    ClusterHealth, ClusterHealthRequest, OverviewRequest, OverviewResponse, RecentEventsRequest,
    RecentEventsResponse, SearchGroupsRequest, SearchGroupsResponse, SearchVmsRequest, SearchVmsResponse,
    UsageHistory, UsageHistoryRequest, UsageRequest, UsageResponse,
};
use blixard_convert::vm_id;
use blixard_core::access::state::TenantRole;
use blixard_core::problems::ClusterView;
use tonic::{Request, Response, Status};

use crate::hosts::ConsoleAccess;
use crate::monitor::Monitor;
use crate::{Caller, Server};

#[derive(Clone)]
pub struct MonitoringApi {
    server: Server,
    hosts: Arc<dyn ConsoleAccess>,
    monitor: Arc<Monitor>,
}

impl MonitoringApi {
    pub(crate) fn new(server: Server, hosts: Arc<dyn ConsoleAccess>) -> Self {
        Self { monitor: Arc::new(Monitor::new(server.clone(), Arc::clone(&hosts))), server, hosts }
    }

    async fn read<T: Send + 'static>(
        &self,
        caller: Caller,
        respond: impl FnOnce(&ClusterView<'_>) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        self.monitor.read(caller.grants().clone(), respond).await?
    }
}

#[tonic::async_trait]
impl MonitoringService for MonitoringApi {
    async fn health(
        &self,
        request: Request<ClusterHealthRequest>,
    ) -> Result<Response<ClusterHealth>, Status> {
        let (request, caller) = self.server.called(request)?;
        let leader = self.server.log.raft_status().leader;
        let measured = self.monitor.measure().await;
        self.read(caller, move |view| Ok(health::health(view, &measured, leader, request)))
            .await
            .map(Response::new)
    }

    async fn overview(
        &self,
        request: Request<OverviewRequest>,
    ) -> Result<Response<OverviewResponse>, Status> {
        let (request, caller) = self.server.called(request)?;
        let raft = self.server.log.raft_status();
        self.read(caller.clone(), move |view| overview::nodes(view, &raft, &caller, &request))
            .await
            .map(Response::new)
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
