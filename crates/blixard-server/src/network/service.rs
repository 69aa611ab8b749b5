//! `NetworkService`: enables the cluster network, reports its status and its domains, and collects the hosts' checks.

pub(crate) mod feed;
pub(crate) mod ingress;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use blixard_api::hint::with_hint;
use blixard_api::v1::network_service_server::NetworkService;
use blixard_api::v1::{
    AnnounceTunnelRequest, CheckNetworkRequest, CheckNetworkResponse, EnableNetworkRequest,
    EnableNetworkResponse, HostNetworkCheck, InspectNetworkRequest, InspectNetworkResponse,
    ListDomainsRequest, ListDomainsResponse, ListRequestsRequest, ListRequestsResponse, NetworkHost,
    NetworkStatusRequest, NetworkStatusResponse, RenewCertificateRequest, RenewCertificateResponse,
};
use blixard_convert::{address_range, decode_network_report, port_number};
use blixard_core::model::command::{Command, NetworkCommand, Outcome};
use blixard_core::model::{NodeReport, REPORT_ENTRIES_MAX, Role};
use blixard_core::network::map::NetworkMap;
use blixard_core::ports::host_network::HostNetworkError;
use blixard_core::ports::ingress::AcmeClient;
use blixard_model::NodeId;
use blixard_model::network::AddressRange;
use futures_util::future::join_all;
use ipnet::Ipv4Net;
use tonic::{Request, Response, Status};

use crate::Server;
use crate::hosts::ConsoleAccess;
use crate::service::Reply;

/// How long a host has to list its routes.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a host has to probe the other hosts. The probes themselves take at most 8 s.
const PROBE_TIMEOUT: Duration = Duration::from_secs(16);
/// Shorter prefixes are parts of a default route, such as the `0.0.0.0/1` of a VPN, and conflict with no range.
const ROUTE_PREFIX_MIN: u8 = 8;
/// The length of a WireGuard key in base64.
const KEY_LENGTH: usize = 44;

#[derive(Clone)]
pub struct NetworkApi {
    pub(crate) server: Server,
    pub(crate) hosts: Arc<dyn ConsoleAccess>,
    pub(crate) acme: Option<Arc<dyn AcmeClient>>,
}

/// One host's response to `Inspect`.
struct Inspection {
    host: String,
    result: Result<InspectNetworkResponse, Status>,
}

impl NetworkApi {
    /// Calls `Inspect` on all hosts concurrently.
    async fn inspect_hosts(&self, probe: bool) -> Vec<Inspection> {
        let hosts: Vec<(NodeId, String)> = self.server.state.read(|state| {
            let hosts = state.nodes.iter().filter(|(_, node)| node.roles.contains(&Role::Host));
            hosts.map(|(id, node)| (*id, node.name.to_string())).collect()
        });
        let inspect =
            |(node, host)| async move { Inspection { host, result: self.inspect(node, probe).await } };
        let mut inspections = join_all(hosts.into_iter().map(inspect)).await;
        inspections.sort_by(|first, other| first.host.cmp(&other.host));
        inspections
    }

    async fn inspect(&self, node: NodeId, probe: bool) -> Result<InspectNetworkResponse, Status> {
        let limit = if probe { PROBE_TIMEOUT } else { ROUTES_TIMEOUT };
        let call =
            async { self.hosts.network_of(node).await?.inspect(InspectNetworkRequest { probe }).await };
        let timed_out = |_| Status::deadline_exceeded(format!("no response within {} s", limit.as_secs()));
        tokio::time::timeout(limit, call).await.map_err(timed_out)?.map(Response::into_inner)
    }
}

#[tonic::async_trait]
impl NetworkService for NetworkApi {
    async fn enable(&self, request: Request<EnableNetworkRequest>) -> Reply<EnableNetworkResponse> {
        let (request, caller) = self.server.called(request)?;
        let id = self.server.request_id(&request.request_id)?;
        let requested = address_range(&request.range)?;
        self.server.linearize().await?;
        let current = self.server.state.read(|state| state.network.range);
        let range = requested.or(current).unwrap_or(AddressRange::DEFAULT);
        let inspections = self.inspect_hosts(false).await;
        check_overlap(range, &inspections)?;
        let command = Command::Network(NetworkCommand::Enable { range });
        let outcome = self.server.ask_for(id, caller.principal(), command).await?;
        let unchecked = inspections.into_iter().filter(|inspection| inspection.result.is_err());
        Ok(Response::new(EnableNetworkResponse {
            range: range.to_string(),
            changed: !matches!(outcome, Outcome::Unchanged),
            unchecked_hosts: unchecked.map(|inspection| inspection.host).collect(),
        }))
    }

    async fn status(&self, request: Request<NetworkStatusRequest>) -> Reply<NetworkStatusResponse> {
        self.server.linearize_unless(request.into_inner().stale).await?;
        Ok(Response::new(status_view(&self.server.state.read(NetworkMap::of))))
    }

    async fn check(&self, request: Request<CheckNetworkRequest>) -> Reply<CheckNetworkResponse> {
        let caller = self.server.caller(&request)?;
        // Use the local state, because a diagnosis must also work without a quorum.
        let Some(range) = self.server.state.read(|state| state.network.range) else {
            return Ok(Response::new(CheckNetworkResponse::default()));
        };
        let mut hosts: Vec<_> = self.inspect_hosts(true).await.into_iter().map(check_view).collect();
        for problem in
            hosts.iter_mut().flat_map(|host| &mut host.result).flat_map(|result| &mut result.problems)
        {
            *problem = self.server.state.read(|state| caller.redact(state, problem));
        }
        Ok(Response::new(CheckNetworkResponse { range: range.to_string(), hosts }))
    }

    async fn list_domains(&self, request: Request<ListDomainsRequest>) -> Reply<ListDomainsResponse> {
        let (request, caller) = self.server.called(request)?;
        self.server.linearize_unless(request.stale).await?;
        Ok(Response::new(self.domains(&caller)))
    }

    async fn list_requests(&self, request: Request<ListRequestsRequest>) -> Reply<ListRequestsResponse> {
        let (request, caller) = self.server.called(request)?;
        self.requests(request, &caller).await.map(Response::new)
    }

    async fn renew_certificate(
        &self,
        request: Request<RenewCertificateRequest>,
    ) -> Reply<RenewCertificateResponse> {
        let (request, caller) = self.server.called(request)?;
        self.renew(request, &caller).await.map(Response::new)
    }
}

/// Records the public key and the port of a node's tunnel, or the node's report.
pub(crate) async fn announce_tunnel(
    server: &Server,
    node: NodeId,
    AnnounceTunnelRequest { key, port, report }: AnnounceTunnelRequest,
) -> Result<(), Status> {
    if let Some(report) = report {
        return record(server, node, decode_network_report(report)?).await;
    }
    // The state machine checks the key too. This check keeps arbitrary amounts of text out of the log.
    if key.len() != KEY_LENGTH {
        return Err(Status::invalid_argument(format!("key: expected {KEY_LENGTH} bytes, got {}", key.len())));
    }
    let command = Command::Network(NetworkCommand::AnnounceTunnel { node, key, port: port_number(port)? });
    server.proposer().submit_with_retry(command).await?;
    Ok(())
}

/// Fails if `range` overlaps a route of a host that responded.
fn check_overlap(range: AddressRange, inspections: &[Inspection]) -> Result<(), Status> {
    let mut routes: Vec<(&str, Ipv4Net)> = Vec::new();
    for Inspection { host, result } in inspections {
        let listed = result.iter().flat_map(|response| &response.routes);
        let parsed = listed.filter_map(|route| route.parse::<Ipv4Net>().ok());
        let specific = parsed.filter(|route| route.prefix_len() >= ROUTE_PREFIX_MIN);
        routes.extend(specific.map(|route| (host.as_str(), route)));
    }
    let conflict = |range: AddressRange| routes.iter().find(|(_, route)| range.overlaps(*route));
    let Some((host, route)) = conflict(range) else { return Ok(()) };
    let hint = match suggested_ranges().find(|range| conflict(*range).is_none()) {
        Some(free) => format!("run `blixard cluster network enable --range {free}`, which no host uses"),
        None => "pass `--range` with a range that `ip route` shows on no host".to_owned(),
    };
    let text = format!("the range {range} overlaps the route {route} of host {host}");
    Err(with_hint(Status::failed_precondition(text), &hint))
}

/// The /16 ranges of RFC 1918 and RFC 6598, starting with the default range.
fn suggested_ranges() -> impl Iterator<Item = AddressRange> {
    let blocks = [(10, 213..=255), (10, 0..=212), (172, 16..=31), (100, 64..=127), (192, 168..=168)];
    blocks.into_iter().flat_map(|(first, seconds)| {
        seconds.filter_map(move |second| format!("{first}.{second}.0.0/16").parse().ok())
    })
}

fn status_view(map: &NetworkMap) -> NetworkStatusResponse {
    let Some(range) = map.range else { return NetworkStatusResponse::default() };
    let mut vms_on: BTreeMap<NodeId, u64> = BTreeMap::new();
    for node in map.vms.values().filter_map(|vm| vm.node) {
        *vms_on.entry(node).or_default() += 1;
    }
    let hosts = map.nodes.iter().map(|(id, node)| {
        let tunnel = node.tunnel.as_ref();
        NetworkHost {
            node: node.name.to_string(),
            address: tunnel.map_or_default(|tunnel| tunnel.address.to_string()),
            port: tunnel.map_or(0, |tunnel| tunnel.port.into()),
            public_key: tunnel.map_or_default(|tunnel| tunnel.key.clone()),
            vms: vms_on.get(id).copied().unwrap_or_default(),
        }
    });
    let mut hosts: Vec<NetworkHost> = hosts.collect();
    hosts.sort_by(|first, other| first.node.cmp(&other.node));
    let tunnels = map.nodes.values().filter(|node| node.tunnel.is_some()).count();
    NetworkStatusResponse {
        range: range.to_string(),
        gateway: range.gateway().to_string(),
        addresses_used: (map.vms.len() + tunnels) as u64,
        addresses_total: range.capacity().into(),
        hosts,
    }
}

fn check_view(Inspection { host, result }: Inspection) -> HostNetworkCheck {
    let result = result.unwrap_or_else(|status| {
        let problem =
            format!("The daemon did not respond ({}). Run `blixard doctor` on {host}.", status.message());
        InspectNetworkResponse { problems: vec![problem], ..InspectNetworkResponse::default() }
    });
    HostNetworkCheck { node: host, result: Some(result) }
}

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Proposes nothing if the state has this report already.
async fn record(server: &Server, node: NodeId, report: NodeReport) -> Result<(), Status> {
    if !report.is_within_limits() {
        return Err(Status::invalid_argument(format!(
            "report: a list has more than {REPORT_ENTRIES_MAX} entries"
        )));
    }
    let is_known = server
        .state
        .read(|state| *state.network.reports.get(&node).unwrap_or(&NodeReport::default()) == report);
    if is_known {
        return Ok(());
    }
    server.proposer().submit_with_retry(Command::Network(NetworkCommand::Report { node, report })).await?;
    Ok(())
}

/// Keeps the addresses of a server without the host role up to date while any VM has an address. Never returns.
pub async fn report_addresses(server: Server, read: fn() -> Result<BTreeSet<IpAddr>, HostNetworkError>) {
    loop {
        let range = server
            .state
            .read(|state| if state.network.addresses.is_empty() { None } else { state.network.range });
        if let Some(range) = range
            && let Ok(addresses) = read()
            && let Err(status) =
                record(&server, server.node, NodeReport::new(range, addresses.into_iter(), &BTreeSet::new()))
                    .await
        {
            tracing::debug!(reason = status.message(), "cannot report this server's addresses; retrying");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests;
