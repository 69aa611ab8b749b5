//! `HostService`: receives heartbeats and reports from hosts, and replies with lease renewals and VM assignments
//! (grants). It also streams the network map ([`crate::network::service::feed`]).
//!
//! The lease manager ([`super::leader`]) decides what is granted. This module handles one host's stream: it
//! timestamps heartbeats, and omits assignments that the host already has.

pub(crate) mod failover;

use std::sync::Arc;

use blixard_api::v1::host_service_server::HostService;
use blixard_api::v1::{
    AnnounceTunnelRequest, AnnounceTunnelResponse, HostMessage, NetworkMapChange, News, Report, ReportAnswer,
    ServerMessage, WatchNetworkRequest, host_message, server_message,
};
use blixard_convert::{
    Encoding, Hello, HostReport, SESSION_TAKEN, decode_heartbeat, decode_hello, decode_host_report,
    encode_grant, encode_host_report,
};
use blixard_core::fencing::GrantDenied;
use blixard_core::fencing::assignment::AssignmentSet;
use blixard_core::fencing::grant::{Grant, GrantContent};
use blixard_core::model::command::Command;
use blixard_core::model::rejection::Rejection;
use blixard_core::model::{ClusterState, HostSession, Phase, Run, VmReport};
use blixard_core::ports::consensus::LinearizeError;
use blixard_model::{Incarnation, NodeId, Revision};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

use super::leader::{Granting, NotGranted};
use crate::network::service::announce_tunnel;
use crate::network::service::feed::MapFeed;
use crate::principal::CallingNode;
use crate::service::{Reply, ResponseStream, answers};
use crate::{ProposeFailure, Proposer, Server, status};

/// Messages buffered for a host's stream. A host has one open heartbeat and at most one report per VM, so this absorbs
/// a burst. When the buffer is full, the stream waits and the host resends its heartbeat.
const MESSAGES_QUEUED: usize = 256;

#[derive(Clone)]
pub struct HostApi {
    pub(crate) server: Server,
    pub(crate) network: MapFeed,
}

#[tonic::async_trait]
impl HostService for HostApi {
    type AttendStream = ResponseStream<ServerMessage>;
    type WatchNetworkStream = ResponseStream<NetworkMapChange>;

    async fn attend(&self, request: Request<Streaming<HostMessage>>) -> Reply<Self::AttendStream> {
        let server = self.server.clone();
        let raft_status = server.log.raft_status();
        if !raft_status.leads() {
            return Err(status::linearize(&LinearizeError::NotLeader { leader: raft_status.leader }));
        }
        let caller = request.extensions().get::<CallingNode>().copied();
        let incoming = request.into_inner();
        let stream = answers(MESSAGES_QUEUED, move |outgoing| attend(server, caller, incoming, outgoing));
        Ok(Response::new(stream))
    }

    async fn watch_network(&self, _: Request<WatchNetworkRequest>) -> Reply<Self::WatchNetworkStream> {
        // This fails on a follower. A new leader first applies all committed entries, so that a host does not return to
        // the map from before the election.
        self.server.log.linearize().await.map_err(|error| status::linearize(&error))?;
        Ok(Response::new(self.network.watch(&self.server)))
    }

    async fn announce_tunnel(
        &self,
        request: Request<AnnounceTunnelRequest>,
    ) -> Reply<AnnounceTunnelResponse> {
        // A request without a node certificate comes from this node's own host agent on the local socket.
        let node = request.extensions().get().map_or(self.server.node, |&CallingNode(node)| node);
        announce_tunnel(&self.server, node, request.into_inner()).await?;
        Ok(Response::new(AnnounceTunnelResponse {}))
    }
}

async fn attend(
    server: Server,
    caller: Option<CallingNode>,
    mut incoming: Streaming<HostMessage>,
    outgoing: mpsc::Sender<ServerMessage>,
) -> Result<(), Status> {
    let hello = open_session(&server, caller, &mut incoming).await?;
    tracing::info!(node = %hello.node, daemon = %hello.daemon, "host connected");
    let server = Arc::new(server);
    let mut changes = server.state.assignment_changes(hello.node);
    let mut heartbeats = FuturesUnordered::new();
    let mut granted: Option<Granted> = None;
    let mut notified = Notified::Nothing;
    let mut reports = FuturesUnordered::new();
    let mut renewals = FuturesUnordered::new();
    let mut newest = hello.clone();
    loop {
        futures_util::select_biased! {
            message = incoming.next().fuse() => match message.transpose()?.map(|message| message.message) {
                None => return Ok(()),
                Some(Some(host_message::Message::Heartbeat(heartbeat))) => {
                    // Read the clock before anything else, because the timeout for declaring the host lost counts from
                    // the heartbeat's arrival.
                    let received = server.clock.boot();
                    let heartbeat = decode_heartbeat(&hello, heartbeat)?;
                    if renewals.is_empty() && server.state.read(|state| lacks_version(state, &newest)) {
                        renewals.push(renew_session(server.proposer(), newest.clone()));
                    }
                    let leases = server.leases.clone();
                    let n = heartbeat.n;
                    let holds = heartbeat.holds;
                    heartbeats.push(async move { (leases.ask(heartbeat, received).await, n, holds) });
                }
                Some(Some(host_message::Message::Report(report))) => {
                    let proposer = server.proposer();
                    let hello = hello.clone();
                    let report = decode_host_report(report)?;
                    reports.push(async move { propose_report(&proposer, &hello, report).await });
                }
                Some(Some(host_message::Message::Hello(again))) => {
                    let again = decode_hello(again)?;
                    if (again.node, again.daemon) != (hello.node, hello.daemon) {
                        return Err(Status::permission_denied("the node and daemon of a stream cannot change"));
                    }
                    newest = again.clone();
                    renewals.push(renew_session(server.proposer(), again));
                }
                Some(None) => return Err(Status::invalid_argument("expected a heartbeat or a report")),
            },
            (answer, n, holds) = heartbeats.select_next_some() => {
                if let Some(granting) = answered(answer)? {
                    let grant = grant(n, holds, granting, &mut granted);
                    let mut grant = encode_grant(&grant, Encoding::of(hello.facts.machine_version))?;
                    if holds.is_none() {
                        grant.recorded = server.state.read(|state| recorded_health(state, hello.node));
                    }
                    send(&outgoing, server_message::Message::Grant(grant)).await?;
                    let before = std::mem::replace(&mut notified, Notified::Nothing);
                    if before == Notified::MoreSince && assignments_changed(granted.as_ref(), &server, &hello) {
                        notified = Notified::News;
                        send(&outgoing, server_message::Message::News(News {})).await?;
                    }
                }
            }
            answer = reports.select_next_some() => {
                send(&outgoing, server_message::Message::ReportAnswer(answer?)).await?;
            }
            () = renewals.select_next_some() => {}
            changed = changes.changed().fuse() => {
                if changed.is_err() {
                    return Err(Status::unavailable("this server has stopped"));
                }
                if notified != Notified::Nothing {
                    notified = Notified::MoreSince;
                } else if assignments_changed(granted.as_ref(), &server, &hello) {
                    notified = Notified::News;
                    send(&outgoing, server_message::Message::News(News {})).await?;
                }
            }
        }
    }
}

/// The last reports about a host's running VMs, from which a restarted daemon continues.
fn recorded_health(state: &ClusterState, host: NodeId) -> Vec<Report> {
    let mut reports = Vec::new();
    for (id, vm) in state.vms.on(host) {
        let mut add = |epoch, report| {
            let vm = state.instance_name(id).for_host();
            reports.push(encode_host_report(&HostReport { sequence: 0, vm, epoch, report }));
        };
        if let Run::Placed { epoch, phase: Phase::Running { generation, health }, .. } = &vm.run
            && !vm.is_switching()
        {
            // The host knows the unit by the generation with which it was started.
            let generation = vm.booted.unwrap_or(*generation);
            add(*epoch, VmReport::Running { generation, health: health.clone() });
        }
        if let Some(last) = &vm.last_diagnosis {
            let diagnosis = Box::new(last.diagnosis.clone());
            add(last.epoch, VmReport::Diagnosed { generation: last.generation, diagnosis });
        }
    }
    reports
}

/// The last heartbeat reply, with the lease and VM assignments, that was sent on this host's stream.
struct Granted {
    stamp: (Incarnation, Revision),
    set: Arc<AssignmentSet>,
    has_deadline: bool,
}

/// Which change notifications the host has been sent since the last heartbeat reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Notified {
    Nothing,
    /// The host was notified that its VM assignments changed.
    News,
    /// The host's assignments changed again after it was notified. The next heartbeat reply may or may not include
    /// them.
    MoreSince,
}

/// Whether the host's VM assignments, or the presence of a lease deadline, differ from the last heartbeat reply.
fn assignments_changed(granted: Option<&Granted>, server: &Server, hello: &Hello) -> bool {
    granted.is_none_or(|last| {
        let now = server.state.read(|state| server.state.assignments(state, hello.node));
        let has_deadline = server.state.read(|state| state.lease_ms().is_some());
        has_deadline != last.has_deadline || (!Arc::ptr_eq(&now, &last.set) && now != last.set)
    })
}

/// Whether the host's session record lacks the state machine version or the CPU that the host reports, because the
/// session was opened before the cluster could store them.
fn lacks_version(state: &ClusterState, hello: &Hello) -> bool {
    let session = state.nodes.get(&hello.node).and_then(|node| node.session.as_ref());
    let is_outdated = |open: &HostSession| {
        open.daemon == hello.daemon
            && (open.facts.machine_version != hello.facts.machine_version
                || open.facts.cpu != hello.facts.cpu)
    };
    state.machine_version.is_supported() && session.is_some_and(is_outdated)
}

async fn send(
    outgoing: &mpsc::Sender<ServerMessage>,
    message: server_message::Message,
) -> Result<(), Status> {
    let message = ServerMessage { message: Some(message) };
    outgoing.send(message).await.map_err(|_| Status::cancelled("the host disconnected"))
}

/// Opens a session, which records in the cluster state that this daemon process now represents the host. From then on,
/// reports from the node's earlier daemons are rejected.
async fn open_session(
    server: &Server,
    caller: Option<CallingNode>,
    incoming: &mut Streaming<HostMessage>,
) -> Result<Hello, Status> {
    let first = incoming.next().await.transpose()?.and_then(|message| message.message);
    let Some(host_message::Message::Hello(hello)) = first else {
        return Err(Status::invalid_argument("expected hello"));
    };
    let hello = decode_hello(hello)?;
    // A request without a node certificate comes from this node's own host agent on the local socket.
    if caller.map_or(server.node, |CallingNode(node)| node) != hello.node {
        return Err(Status::permission_denied("a node may only open its own session"));
    }
    let Hello { node, daemon, boot, facts } = hello.clone();
    let command = Command::OpenSession { node, daemon, boot, facts: Box::new(facts) };
    match server.proposer().submit(command).await {
        Ok(_) => Ok(hello),
        // The hello message of the host's previous daemon arrived late and took over the session. The current daemon
        // must restart to get a new one.
        Err(ProposeFailure::Rejected(rejection @ Rejection::StaleSession { .. })) => {
            Err(Status::new(SESSION_TAKEN, rejection.to_string()))
        }
        Err(failure) => Err(failure.into()),
    }
}

/// Records the host's changed hardware and software details in the cluster state. A failure does not end the heartbeat
/// stream, because opening a new stream would need a working Raft log too.
async fn renew_session(proposer: Proposer, Hello { node, daemon, boot, facts }: Hello) {
    let command = Command::OpenSession { node, daemon, boot, facts: Box::new(facts) };
    // The host sends its changed details only once, so retry if the proposal is rejected with `TooManyCalls`.
    if let Err(failure) = proposer.submit_with_retry(command).await {
        tracing::warn!(%node, %failure, "cannot record the host's changed facts");
    }
}

/// Converts the lease manager's decision about a heartbeat into the reply to the host. A temporary denial keeps the
/// stream open, and the host retries.
fn answered(answer: Result<Granting, NotGranted>) -> Result<Option<Granting>, Status> {
    match answer {
        Ok(granting) => Ok(Some(granting)),
        // The cluster state names another daemon process for this host. End the stream, so that the host reconnects and
        // opens a new session.
        Err(NotGranted::GrantDenied(GrantDenied::StaleSession { node })) => {
            Err(status::rejection(&Rejection::StaleSession { node }))
        }
        Err(NotGranted::GrantDenied(denied @ GrantDenied::Deposed { .. })) => {
            Err(Status::unavailable(denied.to_string()))
        }
        Err(NotGranted::GrantDenied(denied)) => {
            tracing::debug!(%denied, "denied a grant");
            Ok(None)
        }
        Err(NotGranted::NoRound(error)) => Err(status::linearize(&error)),
        Err(NotGranted::Stopped) => Err(Status::unavailable("this server has stopped")),
    }
}

fn grant(
    n: u64,
    holds: Option<(Incarnation, Revision)>,
    granting: Granting,
    granted: &mut Option<Granted>,
) -> Grant {
    let Granting { term, incarnation, revision, lease_ms, pace, set } = granting;
    let held = granted.as_ref().filter(|last| holds == Some(last.stamp) && last.set == set);
    let content = if held.is_some() {
        GrantContent::Unchanged
    } else {
        GrantContent::Whole(AssignmentSet::clone(&set))
    };
    *granted = Some(Granted { stamp: (incarnation, revision), set, has_deadline: lease_ms.is_some() });
    Grant { n, term, incarnation, revision, lease_ms, pace, content }
}

async fn propose_report(
    proposer: &Proposer,
    hello: &Hello,
    report: HostReport,
) -> Result<ReportAnswer, Status> {
    let HostReport { sequence, vm, epoch, report } = report;
    let node = hello.node;
    let daemon = hello.daemon;
    let command = Command::Report { node, daemon, sequence, vm, epoch, report };
    match proposer.submit_with_retry(command).await {
        Ok(_) => Ok(ReportAnswer { sequence, refusal: String::new() }),
        // The state machine's rejection of a VM status report is final, so the host must not resend the report.
        Err(ProposeFailure::Rejected(rejection)) => {
            Ok(ReportAnswer { sequence, refusal: rejection.to_string() })
        }
        // An error would end the stream, and with it the host's lease.
        Err(ProposeFailure::Unsupported(error)) => Ok(ReportAnswer { sequence, refusal: error.to_string() }),
        Err(failure) => Err(failure.into()),
    }
}

#[cfg(test)]
mod tests;
