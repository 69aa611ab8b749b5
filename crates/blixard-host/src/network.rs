//! Keeps the host's network in line with the leader's network map.
//!
//! The map has its own stream and task, so that neither its size nor a slow `nft` delays a lease. Without a leader, the
//! last map stays in force.

mod ingress;
mod requests;
mod streak;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use blixard_api::v1::host_network_service_server::{HostNetworkService, HostNetworkServiceServer};
use blixard_api::v1::{
    AnnounceTunnelRequest, AwaitRoutesRequest, AwaitRoutesResponse, InspectNetworkRequest,
    InspectNetworkResponse, PeerProbe, ReadRequestsRequest, ReadRequestsResponse, WatchNetworkRequest,
};
use blixard_convert::{decode_map_change, encode_network_report};
use blixard_core::fencing::assignment::Attachment;
use blixard_core::model::NodeReport;
use blixard_core::network::map::{NetworkMap, OutboundLimit};
use blixard_core::network::report::ReportBudget;
use blixard_core::ports::host_network::{HostNetwork, HostNetworkError, NetworkHealth, Refusals};
use blixard_core::ports::ingress::Proxy;
use blixard_model::network::GUEST_MTU;
use blixard_model::{Definition, NodeId, VmId};
use futures_util::future::OptionFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Response, Status};

use self::streak::Streak;
use crate::ServerAccess;
use crate::server_stream::MESSAGE_BYTES_MAX;

/// How often a failed step is retried, and removed rules or links are restored.
const REPAIR_INTERVAL: Duration = Duration::from_secs(2);
const RECONNECT_DELAY: Duration = Duration::from_millis(250);
/// Delay before a refused report is sent again.
const REFUSED_REPORT_DELAY: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a VM's start waits for a map that covers it.
const MAP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long it then waits for the rules. The first map also starts the tunnel and the DNS server.
const RULES_TIMEOUT: Duration = Duration::from_mins(2);
/// How long `AwaitRoutes` waits. The caller then repeats it with its current state.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(1);

/// The newest map that the host tried to apply, and the result.
#[derive(Default, Clone)]
struct Applied {
    map: Arc<NetworkMap>,
    error: Option<HostNetworkError>,
    streak: Streak,
}

/// The host's part of the cluster network. The default has none, and lets every VM start.
#[derive(Clone, Default)]
pub struct ClusterNetwork(Option<Arc<Shared>>);

struct Shared {
    node: NodeId,
    lan: Option<String>,
    kernel: Arc<dyn HostNetwork>,
    wanted: watch::Sender<Option<NetworkMap>>,
    applied: watch::Sender<Applied>,
    /// Set on an ingress host.
    proxy: Option<Arc<dyn Proxy>>,
    serving: watch::Sender<Option<ingress::Serving>>,
    /// Whether the servers reject this node, which then receives no map that says so.
    is_revoked: AtomicBool,
}

impl ClusterNetwork {
    /// `lan` is the interface for guests on the LAN.
    pub fn new(
        node: NodeId,
        lan: Option<String>,
        kernel: Arc<dyn HostNetwork>,
        proxy: Option<Arc<dyn Proxy>>,
    ) -> Self {
        let (wanted, applied, serving, is_revoked) = Default::default();
        Self(Some(Arc::new(Shared { node, lan, kernel, wanted, applied, proxy, serving, is_revoked })))
    }

    /// Follows the leader's map and applies it. Never returns, unless this is the default value.
    pub async fn run(self, servers: Arc<dyn ServerAccess>) {
        let Some(shared) = self.0 else { return };
        shared.wanted.send_replace(shared.kernel.stored_map().await);
        let servers = servers.as_ref();
        tokio::join!(
            follow(servers, &shared.wanted, &shared.is_revoked),
            OptionFuture::from(shared.proxy.as_deref().map(|proxy| shared.serve(proxy, servers))),
            shared.apply(shared.wanted.subscribe()),
            shared.announce(servers),
            shared.report(servers)
        );
    }

    pub fn service(&self) -> HostNetworkServiceServer<Self> {
        HostNetworkServiceServer::new(self.clone())
    }

    pub(crate) fn lan(&self) -> Option<&str> {
        self.0.as_ref()?.lan.as_deref()
    }

    /// The `Host` header for an HTTP check of a guest's port, if the port has a domain.
    pub(crate) fn host_name(&self, vm: &VmId, port: u16) -> Option<String> {
        self.0.as_ref()?.applied.borrow().map.host_name(vm, port).map(ToString::to_string)
    }

    /// Waits until the host's rules cover a VM, so that its guest never runs without isolation or its outbound limit.
    pub(crate) async fn await_rules(
        &self,
        vm: &VmId,
        spec: &Definition,
        attachment: Attachment,
    ) -> Result<(), HostNetworkError> {
        let (Some(shared), Attachment::Cluster { address, .. }) = (&self.0, attachment) else {
            return Ok(());
        };
        let limit = OutboundLimit::of(spec);
        let covers = |map: &NetworkMap| {
            let entry = map.vms.get(vm).filter(|vm| vm.address == address && vm.node == Some(shared.node));
            entry.is_some_and(|vm| limit.as_ref().is_none_or(|limit| vm.limits.contains(limit)))
        };
        let mut wanted = shared.wanted.subscribe();
        if timeout(MAP_TIMEOUT, wanted.wait_for(|map| map.as_ref().is_some_and(covers))).await.is_err() {
            return Err(HostNetworkError("the leader has not sent a network map with this VM".to_owned()));
        }
        let mut applied = shared.applied.subscribe();
        match timeout(RULES_TIMEOUT, applied.wait_for(|applied| covers(&applied.map))).await {
            Ok(Ok(applied)) => applied.error.clone().map_or(Ok(()), Err),
            _ => Err(HostNetworkError("this host has not set up the VM's network in time".to_owned())),
        }
    }
}

#[async_trait]
impl NetworkHealth for ClusterNetwork {
    fn lasting_problems(&self) -> Vec<String> {
        let Some(shared) = &self.0 else { return Vec::new() };
        shared.applied.borrow().streak.lasting_problems().to_vec()
    }

    async fn refusals(&self, instances: BTreeSet<VmId>) -> Refusals {
        let Some(shared) = &self.0 else { return Refusals::new() };
        shared.kernel.refusals(instances).await
    }
}

impl Shared {
    async fn apply(&self, mut wanted: watch::Receiver<Option<NetworkMap>>) {
        loop {
            let map = wanted.borrow_and_update().clone();
            if let Some(map) = map {
                let error = self.kernel.apply(&map).await.err();
                let problems = match &error {
                    Some(error) => vec![error.to_string()],
                    None => self.kernel.problems().await,
                };
                let streak = self.applied.borrow().streak.with(problems);
                let before =
                    self.applied.send_replace(Applied { map: Arc::new(map), error: error.clone(), streak });
                if let Some(error) = error.filter(|error| before.error.as_ref() != Some(error)) {
                    tracing::error!(%error, "cannot configure the cluster network; retrying");
                }
            }
            let _ = timeout(REPAIR_INTERVAL, wanted.changed()).await;
        }
    }

    /// Sends the host's key to the leader whenever a tunnel is needed and the map has another key or none.
    async fn announce(&self, servers: &dyn ServerAccess) {
        let mut applied = self.applied.subscribe();
        while applied.changed().await.is_ok() {
            let map = Arc::clone(&applied.borrow_and_update().map);
            if !map.needs_tunnel() {
                continue;
            }
            // `apply` reports a missing `wg`.
            let Ok((key, port)) = self.kernel.tunnel_identity().await else { continue };
            if map.tunnel_of(self.node).is_some_and(|known| known.key == key && known.port == port) {
                continue;
            }
            let request = AnnounceTunnelRequest { key, port: port.into(), report: None };
            if let Ok(Err(status)) = timeout(servers.timeout(CALL_TIMEOUT), send(servers, request)).await {
                let reason = status.message();
                tracing::warn!(reason, "cannot announce this host's WireGuard key; retrying");
            }
        }
    }

    /// Sends the host's addresses, port conflicts and proxy to the leader whenever the map has others.
    async fn report(&self, servers: &dyn ServerAccess) {
        let (mut applied, mut budget, start) =
            (self.applied.subscribe(), ReportBudget::default(), Instant::now());
        let mut serving = self.serving.subscribe();
        // The proxy follows each map, so its state is known only after that.
        while if self.proxy.is_some() { serving.changed().await } else { applied.changed().await }.is_ok() {
            let known = applied.borrow_and_update().map.nodes.get(&self.node).map(|node| node.report.clone());
            let Some(known) = known else { continue };
            let proxy = serving.borrow_and_update().as_ref().map(|serving| serving.report.clone());
            let report = NodeReport { proxy, ..self.kernel.report().await.unwrap_or_else(|| known.clone()) };
            if report == known {
                continue;
            }
            let request =
                AnnounceTunnelRequest { report: Some(encode_network_report(&report)), ..Default::default() };
            let pause = match timeout(servers.timeout(CALL_TIMEOUT), send(servers, request)).await {
                Ok(Ok(())) => budget.spend(start.elapsed()),
                Ok(Err(status))
                    if matches!(status.code(), Code::InvalidArgument | Code::FailedPrecondition) =>
                {
                    REFUSED_REPORT_DELAY
                }
                _ => Duration::ZERO,
            };
            // The map needs a moment to return with the report.
            sleep(pause.max(RECONNECT_DELAY)).await;
        }
    }
}

async fn send(servers: &dyn ServerAccess, request: AnnounceTunnelRequest) -> Result<(), Status> {
    let mut leader = servers.connect().await?;
    leader.announce_tunnel(request).await.map(drop)
}

async fn follow(
    servers: &dyn ServerAccess,
    wanted: &watch::Sender<Option<NetworkMap>>,
    is_revoked: &AtomicBool,
) {
    loop {
        let ended = tokio::select! {
            ended = receive(servers, wanted, is_revoked) => ended,
            () = servers.moved() => Ok(()),
        };
        tracing::debug!(?ended, "the stream of the network map has ended");
        if ended.as_ref().is_err_and(|status| blixard_api::reason::is_revoked(status)) {
            is_revoked.store(true, Ordering::Relaxed);
        }
        sleep(RECONNECT_DELAY).await;
    }
}

async fn receive(
    servers: &dyn ServerAccess,
    wanted: &watch::Sender<Option<NetworkMap>>,
    is_revoked: &AtomicBool,
) -> Result<(), Status> {
    let leader = servers.connect().await?;
    // The whole map is one message, which exceeds tonic's default limit in a large cluster.
    let mut leader = leader.max_decoding_message_size(MESSAGE_BYTES_MAX);
    let opened = timeout(servers.timeout(CALL_TIMEOUT), leader.watch_network(WatchNetworkRequest {})).await;
    let mut changes =
        opened.map_err(|_| Status::deadline_exceeded("the leader does not respond"))??.into_inner();
    while let Some(change) = changes.message().await? {
        let change = decode_map_change(change)?;
        is_revoked.store(false, Ordering::Relaxed);
        wanted.send_modify(|map| map.get_or_insert_default().apply(&change));
    }
    Ok(())
}

#[tonic::async_trait]
impl HostNetworkService for ClusterNetwork {
    async fn await_routes(
        &self,
        request: Request<AwaitRoutesRequest>,
    ) -> Result<Response<AwaitRoutesResponse>, Status> {
        let Some(shared) = &self.0 else { return Ok(Response::new(AwaitRoutesResponse { ready: true })) };
        let AwaitRoutesRequest { expected, hosts } = request.into_inner();
        let expected = decode_map_change(expected.unwrap_or_default())?;
        let is_current = |map: &NetworkMap| {
            map.proxy.revision >= expected.proxy.revision
                && expected.vms.iter().all(|(id, entry)| map.vms.get(id) == entry.as_ref())
                && (!map.needs_tunnel() || hosts.iter().all(|host| map.tunnel_of(NodeId(*host)).is_some()))
        };
        let wait = async {
            // `shared` owns the senders, so neither wait fails.
            let has_rules = |applied: &Applied| applied.error.is_none() && is_current(&applied.map);
            drop(shared.applied.subscribe().wait_for(has_rules).await);
            if shared.proxy.is_some() {
                let mut serving = shared.serving.subscribe();
                drop(serving.wait_for(|now| now.as_ref().is_some_and(|now| is_current(&now.map))).await);
            }
        };
        Ok(Response::new(AwaitRoutesResponse { ready: timeout(ROUTES_TIMEOUT, wait).await.is_ok() }))
    }

    async fn read_requests(
        &self,
        request: Request<ReadRequestsRequest>,
    ) -> Result<Response<ReadRequestsResponse>, Status> {
        let proxy = self.0.as_ref().and_then(|shared| shared.proxy.as_deref());
        requests::read(proxy, request.into_inner()).await.map(Response::new)
    }

    async fn inspect(
        &self,
        request: Request<InspectNetworkRequest>,
    ) -> Result<Response<InspectNetworkResponse>, Status> {
        let shared = self.0.as_ref().ok_or_else(|| Status::failed_precondition("this node is not a host"))?;
        let Applied { map, error, .. } = shared.applied.borrow().clone();
        let found = shared.kernel.inspect(&map, request.get_ref().probe).await;
        let serving = shared.serving.borrow().clone();
        let of_proxy = serving.as_ref().and_then(|serving| serving.report.problem.clone());
        let peers = found.peers.into_iter().map(|peer| PeerProbe {
            node: peer.node.to_string(),
            round_trip_us: *peer.outcome.as_ref().unwrap_or(&0),
            mtu: if peer.outcome.is_ok() { GUEST_MTU } else { 0 },
            problem: peer.outcome.err().unwrap_or_default(),
        });
        Ok(Response::new(InspectNetworkResponse {
            routes: found.routes,
            problems: error.map(|error| error.0).into_iter().chain(found.problems).chain(of_proxy).collect(),
            proxy_revision: serving
                .filter(|serving| serving.report.ports.contains(&80))
                .map(|serving| serving.map.proxy.revision.0),
            peers: peers.collect(),
            active: map.active_range().is_some(),
        }))
    }
}

#[cfg(test)]
mod tests;
