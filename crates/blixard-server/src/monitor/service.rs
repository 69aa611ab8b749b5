//! `MonitoringService`: the cluster's health, and the resources that its VMs and hosts use.

mod events;
mod groups;
mod health;
mod overview;
#[cfg(test)]
mod tests;
mod usage;

use std::net::Ipv4Addr;
use std::sync::Arc;

use blixard_api::v1::monitoring_service_server::MonitoringService;
use blixard_api::v1::{
    Allocation, ClusterHealth, ClusterHealthRequest, OverviewRequest, OverviewResponse, RecentEventsRequest,
    RecentEventsResponse, SearchGroupsRequest, SearchGroupsResponse, SearchVmsRequest, SearchVmsResponse,
    UsageHistory, UsageHistoryRequest, UsageRequest, UsageResponse, VmStatus, VmSummary,
};
use blixard_convert::{vm_id, vm_status_to};
use blixard_core::access::state::TenantRole;
use blixard_core::model::{Node, Role, Usage};
use blixard_core::problems::{ClusterView, VmRow};
use tonic::{Request, Response, Status};

use crate::hosts::ConsoleAccess;
use crate::monitor::Monitor;
use crate::service::Reply;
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
    async fn health(&self, request: Request<ClusterHealthRequest>) -> Reply<ClusterHealth> {
        let (request, caller) = self.server.called(request)?;
        let leader = self.server.log.raft_status().leader;
        let measured = self.monitor.measure().await;
        let health = self.read(caller, move |view| Ok(health::health(view, &measured, leader, request)));
        health.await.map(Response::new)
    }

    async fn overview(&self, request: Request<OverviewRequest>) -> Reply<OverviewResponse> {
        let (request, caller) = self.server.called(request)?;
        let raft = self.server.log.raft_status();
        let nodes = self.read(caller.clone(), move |view| overview::nodes(view, &raft, &caller, &request));
        nodes.await.map(Response::new)
    }

    async fn search_vms(&self, request: Request<SearchVmsRequest>) -> Reply<SearchVmsResponse> {
        let (request, caller) = self.server.called(request)?;
        self.read(caller, move |view| overview::vms(view, &request)).await.map(Response::new)
    }

    async fn search_groups(&self, request: Request<SearchGroupsRequest>) -> Reply<SearchGroupsResponse> {
        let (request, caller) = self.server.called(request)?;
        self.read(caller, move |view| groups::search(view, &request)).await.map(Response::new)
    }

    async fn usage(&self, request: Request<UsageRequest>) -> Reply<UsageResponse> {
        let (request, caller) = self.server.called(request)?;
        let rows = self.read(caller, move |view| usage::rows(view, &request)).await?;
        Ok(Response::new(usage::measure(&*self.hosts, rows).await))
    }

    async fn history(&self, request: Request<UsageHistoryRequest>) -> Reply<UsageHistory> {
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        caller.require_on(&vm, TenantRole::Viewer)?;
        let id = vm.clone();
        match self.read(caller, move |view| usage::host_of(view, &id)).await? {
            Some(host) => usage::history(&*self.hosts, &host, &vm).await.map(Response::new),
            None => Ok(Response::new(UsageHistory::default())),
        }
    }

    async fn recent_events(&self, request: Request<RecentEventsRequest>) -> Reply<RecentEventsResponse> {
        let (request, caller) = self.server.called(request)?;
        self.server.state.read(|state| events::recent(state, &caller, &request)).map(Response::new)
    }
}

const LIMIT_DEFAULT: u32 = 50;
const LIMIT_MAX: u32 = 500;
/// A search runs while the state is locked, and its cost grows with the length of the text.
const SEARCH_MAX_BYTES: usize = 512;

/// Selects one page. A limit of 0 means the default, and a limit above the maximum means the maximum.
fn page<T>(items: Vec<T>, offset: u64, limit: u32) -> impl Iterator<Item = T> {
    let limit = if limit == 0 { LIMIT_DEFAULT } else { limit.min(LIMIT_MAX) };
    items.into_iter().skip(usize::try_from(offset).unwrap_or(usize::MAX)).take(limit as usize)
}

/// A search text, and the values that it can stand for.
struct Search {
    /// Without case and without surrounding spaces.
    text: String,
    status: Option<VmStatus>,
    address: Option<Ipv4Addr>,
    port: Option<u16>,
    /// Set for a text such as `shop/`, which then matches only that tenant.
    tenant: Option<blixard_model::TenantName>,
}

impl Search {
    fn new(text: &str) -> Result<Self, Status> {
        if text.len() > SEARCH_MAX_BYTES {
            let text = format!("the search text has {} bytes; use at most {SEARCH_MAX_BYTES}", text.len());
            return Err(Status::invalid_argument(text));
        }
        let text = text.trim().to_lowercase();
        let status = VmStatus::from_str_name(&format!("VM_STATUS_{}", text.to_uppercase()));
        let tenant = text.strip_suffix('/').and_then(|name| name.parse().ok());
        Ok(Self { status, tenant, address: text.parse().ok(), port: text.parse().ok(), text })
    }

    /// An empty search occurs in every text.
    fn occurs_in(&self, text: &impl ToString) -> bool {
        self.text.is_empty() || text.to_string().to_lowercase().contains(&self.text)
    }
}

fn summary(view: &ClusterView<'_>, row: &VmRow<'_>) -> VmSummary {
    let state = view.state;
    let VmRow { id, vm, status, host_down, .. } = *row;
    let resources = state.target_spec(vm).map(|spec| &spec.resources);
    let node = vm.run.host().or(vm.last_host).and_then(|node| state.nodes.get(&node));
    VmSummary {
        vm: id.to_string(),
        status: vm_status_to(status).into(),
        node: node.map_or_default(|node| node.name.to_string()),
        reason: view.reason(row),
        generation: vm.target.0,
        memory_mib: resources.map_or(0, |resources| resources.memory_mib),
        vcpus: resources.map_or(0, |resources| resources.vcpus.into()),
        address: state.address_in_use(id).map_or_default(|address| address.to_string()),
        host_down,
    }
}

/// The capacity of one or more hosts, and how much of it is allocated.
#[derive(Default)]
struct Allocations {
    memory_mib: Allocation,
    vcpus: Allocation,
    disk_mib: Allocation,
}

impl Allocations {
    /// Only a host whose daemon has connected has any capacity.
    fn add(&mut self, node: &Node, used: Usage) {
        if !node.roles.contains(&Role::Host) {
            return;
        }
        let Some(session) = &node.session else { return };
        let capacity = session.facts.capacity();
        for (sum, allocated, capacity) in [
            (&mut self.memory_mib, used.memory_mib, capacity.memory_mib),
            (&mut self.vcpus, used.vcpus, capacity.vcpus),
            (&mut self.disk_mib, used.disk_mib, capacity.disk_mib.unwrap_or(0)),
        ] {
            sum.allocated = sum.allocated.saturating_add(allocated);
            sum.capacity = sum.capacity.saturating_add(capacity);
        }
    }
}
