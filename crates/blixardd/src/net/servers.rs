//! How a node without the `server` role reaches the servers.
//!
//! This module picks a server, and returns one clear error if none responds. The servers come from the node directory
//! ([`node_directory`]). It is cached on disk, so a host that starts while some servers are down still finds the
//! others.

mod admins_only;
mod forward;
mod node_directory;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_api::hint::with_hint;
use blixard_api::v1::host_service_client::HostServiceClient;
use blixard_api::v1::operation_peer_service_client::OperationPeerServiceClient;
use blixard_api::v1::peer_service_client::PeerServiceClient;
use blixard_api::v1::secret_peer_service_client::SecretPeerServiceClient;
use blixard_api::v1::{AnnounceRequest, DirectoryRequest, DirectoryResponse, LeaderRequest, RenewRequest};
use blixard_convert::directory_from;
use blixard_core::cluster::directory::{LeaderHint, Listed, agreed_leader, likely_leader};
use blixard_core::ports::Clock;
use blixard_host::{AccessError, ServerAccess};
use blixard_model::{NodeAddress, NodeId, NodeName, VmId};
use blixard_pki::SigningRequest;
use blixard_server::{Keyring, RotationServers, follow_rotation, run_certificate_renewal_with};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, watch};
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::transport::mesh::Mesh;

pub(crate) use admins_only::AdminsOnly;
pub(crate) use forward::Forwarded;
pub(crate) use node_directory::{NodeDirectoryCache, NodeDirectoryError};

/// Timeout for asking a server who the leader is, which takes about a millisecond within a data centre.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_millis(800);
/// After one server has reported who the leader is, how long to wait for the other servers' responses. The wait ends
/// early once a majority agrees.
const NEXT_RESPONSE_TIMEOUT: Duration = Duration::from_millis(150);
/// How often the cached list of the cluster's nodes is refreshed. A removed node is rejected here within this time.
const DIRECTORY_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for fetching the list of the cluster's nodes, and for reporting this node's name and address to a server.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(3);
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Why no server is available.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoServer {
    /// No server is known. This cannot happen to a node that has joined.
    #[error("this node does not know any of the cluster's servers")]
    Unknown,
    #[error("no server responds: {}", .0.iter().map(ServerFailure::to_string).collect::<Vec<_>>().join("; "))]
    Unresponsive(Vec<ServerFailure>),
    /// Servers respond, but there is no leader.
    #[error("the cluster has no leader")]
    NoLeader,
}

impl From<NoServer> for Status {
    fn from(error: NoServer) -> Self {
        outage(error.to_string())
    }
}

fn outage(text: String) -> Status {
    let hint = "this node is not a server and only forwards calls; run `systemctl status blixardd` on the \
         servers. On one that is up, `blixard status` says how to end the outage; if all are permanently lost, run \
         `blixardd recover --from BACKUP` on a new server";
    // A command that waits repeats the call, because the server may only be restarting.
    with_hint(blixard_api::restart::stopping(text), hint)
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("server {address}: {reason}")]
pub(crate) struct ServerFailure {
    server: NodeId,
    address: NodeAddress,
    reason: String,
}

/// The responses collected by asking all servers which one is the leader.
#[derive(Debug, Default)]
struct Survey {
    /// The servers that responded, in order of arrival.
    answered: Vec<NodeId>,
    leader_hints: Vec<LeaderHint>,
    failures: Vec<ServerFailure>,
}

/// This node's configured name and address.
#[derive(Debug)]
pub(crate) struct Here {
    pub(crate) name: NodeName,
    pub(crate) address: Option<NodeAddress>,
}

impl Here {
    /// Whether this node's entry in the cluster's node list matches its configuration. If no address is configured, the
    /// listed one is kept.
    fn matches(&self, listed: &Listed) -> bool {
        self.name == listed.name && (self.address.is_none() || self.address == listed.address)
    }
}

/// Finds and connects to servers.
#[derive(Clone)]
pub(crate) struct Servers {
    node: NodeId,
    node_directory: NodeDirectoryCache,
    mesh: Mesh,
    /// Notified when a server reports that the cluster's certificate authority is being replaced.
    rotating: Arc<Notify>,
    /// The VMs that this host should run, but does not.
    stopped: watch::Receiver<Vec<VmId>>,
}

impl Servers {
    pub(crate) fn new(node: NodeId, node_directory: NodeDirectoryCache, mesh: Mesh) -> Self {
        Self { node, node_directory, mesh, rotating: Arc::default(), stopped: watch::channel(Vec::new()).1 }
    }

    /// Makes a forwarded call that finds no server name these VMs.
    pub(crate) fn reporting(self, stopped: watch::Receiver<Vec<VmId>>) -> Self {
        Self { stopped, ..self }
    }

    fn unavailable(&self, error: NoServer) -> Status {
        const NAMED: usize = 20;
        let stopped = self.stopped.borrow();
        if stopped.is_empty() {
            return error.into();
        }
        let mut names: Vec<_> = stopped.iter().take(NAMED).map(ToString::to_string).collect();
        if stopped.len() > NAMED {
            names.push(format!("and {} more", stopped.len() - NAMED));
        }
        outage(format!("{error}\nstopped on this host until a server is back: {}", names.join(", ")))
    }

    /// Asks all servers which one is the leader, until a majority agrees or no more responses are expected.
    async fn survey(&self) -> Survey {
        let servers = self.node_directory.servers();
        let ask =
            |(node, address): (NodeId, NodeAddress)| async move { (node, address, self.ask(node).await) };
        let mut calls: FuturesUnordered<_> = servers.iter().cloned().map(ask).collect();
        let mut survey = Survey::default();
        let mut limit = self.timeout(FIRST_RESPONSE_TIMEOUT);
        while let Ok(Some((node, address, response))) = tokio::time::timeout(limit, calls.next()).await {
            match response {
                Ok(leader_hint) => {
                    survey.answered.push(node);
                    survey.leader_hints.push(leader_hint);
                    limit = self.timeout(NEXT_RESPONSE_TIMEOUT);
                }
                Err(reason) => survey.failures.push(ServerFailure { server: node, address, reason }),
            }
            if agreed_leader(servers.len(), &survey.leader_hints).is_some() {
                break;
            }
        }
        if survey.answered.is_empty() {
            let reported: BTreeSet<_> = survey.failures.iter().map(|failure| failure.server).collect();
            let silent = servers.iter().filter(|(server, _)| !reported.contains(server)).cloned();
            let failure =
                |(server, address)| ServerFailure { server, address, reason: "timed out".to_owned() };
            survey.failures.extend(silent.map(failure));
        }
        survey
    }

    fn client(&self, server: NodeId) -> PeerServiceClient<Channel> {
        PeerServiceClient::new(self.mesh.channel_to(server))
    }

    /// Awaits a call about the list of nodes.
    async fn in_time<T>(&self, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, String> {
        let result = tokio::time::timeout(self.timeout(DIRECTORY_TIMEOUT), call).await;
        result
            .map_err(|_| "the request timed out")?
            .map(Response::into_inner)
            .map_err(|status| reason(&status))
    }

    async fn ask(&self, server: NodeId) -> Result<LeaderHint, String> {
        let response = self.client(server).leader(LeaderRequest {}).await;
        let response = response.map_err(|status| reason(&status))?.into_inner();
        Ok(LeaderHint { term: response.term, leader: response.leader.map(NodeId) })
    }

    async fn leader(&self) -> Result<NodeId, NoServer> {
        let survey = self.survey().await;
        likely_leader(&survey.leader_hints).ok_or_else(|| survey.into_error())
    }

    /// Picks the server to send a call to: the leader, or else the first server that responded, which can give the
    /// caller a precise error.
    async fn any(&self) -> Result<NodeId, NoServer> {
        let survey = self.survey().await;
        let answers = |leader: &NodeId| survey.answered.contains(leader);
        let leader = likely_leader(&survey.leader_hints).filter(answers);
        leader.or_else(|| survey.answered.first().copied()).ok_or_else(|| survey.into_error())
    }

    /// Keeps the cached list of the cluster's nodes current, and this node's entry in line with its configuration.
    /// Never returns.
    pub(crate) async fn follow(self, here: Here) {
        let mut warned = false;
        loop {
            match self.synchronize(&here).await {
                Ok(()) => warned = false,
                Err(reason) if warned => tracing::debug!(reason, "cannot update the node directory"),
                Err(reason) => {
                    warned = true;
                    tracing::warn!(reason, "cannot update the node directory");
                }
            }
            tokio::time::sleep(DIRECTORY_REFRESH_INTERVAL).await;
        }
    }

    async fn synchronize(&self, here: &Here) -> Result<(), String> {
        let server = self.any().await.map_err(|error| error.to_string())?;
        self.update(server).await?;
        let listed = self.node_directory.listed(self.node);
        if listed.is_none_or(|listed| here.matches(&listed)) {
            return Ok(());
        }
        let (name, address) = (here.name.to_string(), here.address.as_ref().map(ToString::to_string));
        self.in_time(self.client(server).announce(AnnounceRequest { name, address })).await?;
        self.update(server).await
    }

    async fn update(&self, server: NodeId) -> Result<(), String> {
        let request = DirectoryRequest { known: self.node_directory.digest().into() };
        let answer = self.in_time(self.client(server).directory(request)).await?;
        if answer.rotating {
            self.rotating.notify_one();
        }
        let DirectoryResponse { directory: Some(directory), digest, .. } = answer else { return Ok(()) };
        let directory = directory_from(directory).map_err(|error| error.to_string())?;
        self.node_directory.keep(directory, digest.to_vec()).map_err(|error| blixard_model::chain(&error))
    }

    /// Renews this node's certificate before it expires, and follows CA rotations. Never returns.
    pub(crate) async fn renew(self, keyring: Arc<Keyring>, clock: Arc<dyn Clock>) {
        let servers = &self;
        let issue = |request: SigningRequest| async move {
            let mut client = servers.client(servers.any().await?);
            let call = client.renew(RenewRequest { signing_request: request.0.into() });
            let timed_out = |_| Status::deadline_exceeded("the request timed out");
            let answer = tokio::time::timeout(RENEWAL_TIMEOUT, call).await.map_err(timed_out)??;
            Ok(answer.into_inner().certificate.to_vec())
        };
        let rotations = async {
            loop {
                servers.rotating.notified().await;
                follow_rotation(&keyring, servers).await;
            }
        };
        tokio::select! {
            () = run_certificate_renewal_with(&keyring, clock.as_ref(), issue) => {}
            () = rotations => {}
        }
    }
}

#[async_trait]
impl RotationServers for Servers {
    async fn connect(&self) -> Vec<Channel> {
        let servers = self.node_directory.servers().into_iter();
        servers.map(|(server, _)| self.mesh.dial(server, None)).collect()
    }
}

impl Survey {
    fn into_error(self) -> NoServer {
        match (self.answered.is_empty(), self.failures.is_empty()) {
            (false, _) => NoServer::NoLeader,
            (true, true) => NoServer::Unknown,
            (true, false) => NoServer::Unresponsive(self.failures),
        }
    }
}

/// The innermost cause of a gRPC error, without tonic's wrappers.
fn reason(status: &Status) -> String {
    let innermost = std::iter::successors(std::error::Error::source(status), |&error| error.source()).last();
    innermost.map_or_else(|| status.message().to_owned(), ToString::to_string)
}

#[async_trait]
impl ServerAccess for Servers {
    fn timeout(&self, nearby: Duration) -> Duration {
        self.mesh.timeout(nearby)
    }

    async fn operations(&self) -> Result<OperationPeerServiceClient<Channel>, Status> {
        let server = self.any().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(OperationPeerServiceClient::new(self.mesh.channel_to(server)))
    }

    async fn secrets(&self) -> Result<SecretPeerServiceClient<Channel>, AccessError> {
        let server = self.any().await.map_err(|error| AccessError { reason: error.to_string() })?;
        Ok(SecretPeerServiceClient::new(self.mesh.dial_bulk(server)))
    }

    /// Looks up the current leader and connects to it. The connection is new and dedicated, because a late lease
    /// renewal kills this host's VMs.
    async fn connect(&self) -> Result<HostServiceClient<Channel>, AccessError> {
        let leader = self.leader().await.map_err(|error| AccessError { reason: error.to_string() })?;
        Ok(HostServiceClient::new(self.mesh.dial(leader, None)))
    }
}
