//! Collects measurements from the hosts. The state decides which rows exist, so a host cannot add a VM or report on
//! another host's.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blixard_api::hint::with_hint;
use blixard_api::v1::{
    HostUsageRequest, NodeUsage, UsageHistory, UsageHistoryRequest, UsageRequest, UsageResponse, VmUsage,
};
use blixard_convert::{host_loads, vm_status_to};
use blixard_core::model::{NodeFacts, Role};
use blixard_core::problems::ClusterView;
use blixard_model::{NodeId, TenantName, VmId};
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, timeout};
use tonic::{Response, Status};

use crate::cluster::service::find;
use crate::service::parse_optional;
use crate::{ConsoleAccess, status};

const CONCURRENT_HOSTS: usize = 64;
const HOST_TIMEOUT: Duration = Duration::from_secs(2);
/// No further host is asked after this time, which bounds a call when hundreds of hosts time out.
const ASKING_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a host returned no measurements.
#[derive(Debug, thiserror::Error)]
enum MeasureError {
    #[error("the host is down")]
    Down,
    #[error("the host did not respond within {} s", HOST_TIMEOUT.as_secs())]
    Timeout,
    #[error("the host was skipped, because the other hosts took more than {} s", ASKING_TIMEOUT.as_secs())]
    Skipped,
    #[error("{0}")]
    Failed(String),
}

pub(super) struct Host {
    id: NodeId,
    name: String,
    is_down: bool,
}

impl Host {
    pub(super) fn of(view: &ClusterView<'_>, id: NodeId) -> Self {
        Self { id, name: view.state.name_of(id), is_down: view.is_down(id) }
    }

    async fn ask<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, MeasureError> {
        if self.is_down {
            return Err(MeasureError::Down);
        }
        match timeout(HOST_TIMEOUT, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(MeasureError::Failed(status::first_line(&status))),
            Err(_) => Err(MeasureError::Timeout),
        }
    }
}

/// The rows of one host and of its VMs.
pub(super) struct HostRows {
    host: Host,
    node: NodeUsage,
    vms: Vec<VmUsage>,
}

/// Returns the rows that a request selects, without measurements.
pub(super) fn rows(view: &ClusterView<'_>, request: &UsageRequest) -> Result<Vec<HostRows>, Status> {
    let state = view.state;
    let tenant = parse_optional::<TenantName>(&request.tenant)?;
    let names: BTreeSet<_> = request.nodes.iter().collect();
    let named = names.into_iter().map(|name| find(state, name)).collect::<Result<BTreeSet<_>, _>>()?;
    let loads = host_loads(state);
    let mut rows = BTreeMap::new();
    for (&id, node) in state.nodes.iter().filter(|(id, _)| named.is_empty() || named.contains(id)) {
        let facts = node.session.as_ref().map(|session| &session.facts);
        let mut usage = NodeUsage {
            node: node.name.to_string(),
            cpus: facts.map_or(0, |facts| facts.cpus.into()),
            memory_mib: facts.map_or(0, NodeFacts::installed_memory_mib),
            vms: loads.get(&id).map_or(0, |load| load.vms),
            ..NodeUsage::default()
        };
        if !node.roles.contains(&Role::Host) {
            if named.is_empty() {
                continue;
            }
            "the node is not a host".clone_into(&mut usage.error);
        }
        rows.insert(id, HostRows { host: Host::of(view, id), node: usage, vms: Vec::new() });
    }
    for row in view.vms().filter(|row| tenant.as_ref().is_none_or(|tenant| tenant == row.id.tenant())) {
        let Some(rows) = row.vm.run.host().and_then(|host| rows.get_mut(&host)) else { continue };
        let resources = state.target_spec(row.vm).map(|spec| &spec.resources);
        rows.vms.push(VmUsage {
            vm: row.id.to_string(),
            node: rows.host.name.clone(),
            status: vm_status_to(row.status).into(),
            sample: None,
            volumes: Vec::new(),
            vcpus: resources.map_or(0, |resources| resources.vcpus.into()),
            memory_mib: resources.map_or(0, |resources| resources.memory_mib),
        });
    }
    Ok(rows.into_values().collect())
}

/// Adds each host's measurements, or its error, to the rows.
pub(super) async fn measure(hosts: &dyn ConsoleAccess, rows: Vec<HostRows>) -> UsageResponse {
    let deadline = Instant::now() + ASKING_TIMEOUT;
    let mut measured =
        stream::iter(rows).map(|rows| measure_host(hosts, rows, deadline)).buffer_unordered(CONCURRENT_HOSTS);
    let mut response = UsageResponse::default();
    while let Some(rows) = measured.next().await {
        response.nodes.push(rows.node);
        response.vms.extend(rows.vms);
    }
    response.nodes.sort_by(|first, other| first.node.cmp(&other.node));
    response.vms.sort_by(|first, other| first.vm.cmp(&other.vm));
    response
}

async fn measure_host(hosts: &dyn ConsoleAccess, mut rows: HostRows, deadline: Instant) -> HostRows {
    if !rows.node.error.is_empty() {
        return rows;
    }
    let node = rows.host.id;
    let call = async { hosts.monitoring_of(node).await?.usage(HostUsageRequest::default()).await };
    let result =
        if Instant::now() < deadline { rows.host.ask(call).await } else { Err(MeasureError::Skipped) };
    match result {
        Ok(mut usage) => {
            rows.node.sample = usage.host;
            let mut volumes: BTreeMap<String, Vec<_>> = BTreeMap::new();
            for volume in usage.volumes {
                let vm = volume.volume.split(':').next().unwrap_or_default().to_owned();
                volumes.entry(vm).or_default().push(volume);
            }
            for row in &mut rows.vms {
                row.volumes = volumes.remove(&row.vm).unwrap_or_default();
                row.sample = usage.vms.remove(&row.vm);
            }
        }
        Err(error) => rows.node.error = error.to_string(),
    }
    rows
}

pub(super) fn host_of(view: &ClusterView<'_>, id: &VmId) -> Result<Option<Host>, Status> {
    let vm = view.state.vms.get(id).ok_or_else(|| status::unknown_vm(id))?;
    Ok(vm.run.host().map(|host| Host::of(view, host)))
}

pub(super) async fn history(
    hosts: &dyn ConsoleAccess,
    host: &Host,
    vm: &VmId,
) -> Result<UsageHistory, Status> {
    let call = async {
        hosts.monitoring_of(host.id).await?.history(UsageHistoryRequest { vm: vm.to_string() }).await
    };
    host.ask(call).await.map_err(|error| {
        let status =
            Status::unavailable(format!("cannot read the resource use of {vm} from {}: {error}", host.name));
        with_hint(
            status,
            &format!("run `blixard node show {}` to see the host's state and version", host.name),
        )
    })
}
