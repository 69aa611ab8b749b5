//! Implements openraft's network interface over a [`PeerTransport`].
//!
//! Entries use one stream per peer, which lasts until the leader changes or an error occurs. Heartbeats and votes are
//! separate calls. Pre-votes are really sent, because openraft's default implementation grants them all, which would
//! disable the feature.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use blixard_core::ports::changes::{ChangeNotifier, Changes};
use blixard_core::ports::peer::{Incoming, Outgoing, PeerAddress, PeerCall, PeerError, SharedPeerTransport};
use blixard_model::NodeId;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use openraft::OptionalSend;
use openraft::alias::SnapshotOf;
use openraft::base::BoxFuture;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use tokio::sync::oneshot;

use crate::checkpoint::CheckpointBody;
use crate::types::{Peer, TypeConfig, Vote};
use crate::wire::{self, Candidacy, Message, Route};

/// Bounds of the exponential backoff for an unreachable peer.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Delay before sending a snapshot again after a peer rejected it. It is long, because each attempt reads and hashes
/// the whole state, and a full disk tends to stay full.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(2);

type Answers<'s> = BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Creates the clients with which Raft sends messages to other servers.
#[derive(Debug)]
pub(crate) struct PeerNetwork {
    transport: SharedPeerTransport,
    node: u64,
    /// Timeout for a peer's response. See [`RaftOptions`](crate::RaftOptions).
    answer_limit: Duration,
    /// Never notified. openraft drops it when the node stops, which ends the clients' streams.
    running: ChangeNotifier,
}

/// The kind of Raft traffic that a connection to another server carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Heartbeat,
    Replication,
}

/// Sends Raft messages to one other server.
#[derive(Debug)]
pub(crate) struct PeerClient {
    transport: SharedPeerTransport,
    route: Route,
    peer: PeerAddress,
    purpose: Purpose,
    answer_limit: Duration,
    running: Changes,
}

impl PeerNetwork {
    pub(crate) fn new(transport: SharedPeerTransport, node: u64, answer_limit: Duration) -> Self {
        Self { transport, node, answer_limit, running: ChangeNotifier::default() }
    }

    fn client(&self, target: u64, peer: &Peer, purpose: Purpose) -> PeerClient {
        PeerClient {
            transport: self.transport.clone(),
            route: Route { from: self.node, to: target },
            peer: PeerAddress { node: NodeId(target), address: peer.address.clone() },
            purpose,
            answer_limit: self.answer_limit,
            running: self.running.listen(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for PeerNetwork {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> PeerClient {
        self.client(target, peer, Purpose::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: u64, peer: &Peer) -> PeerClient {
        self.client(target, peer, Purpose::Heartbeat)
    }
}

impl PeerClient {
    fn encode(&self, message: &impl Message) -> Result<Bytes, RPCError<TypeConfig>> {
        wire::request(self.route, message).map_err(|error| NetworkError::new(&error).into())
    }

    async fn ask<A: Message>(
        &self,
        call: PeerCall,
        message: &impl Message,
        limit: Duration,
    ) -> Result<A, RPCError<TypeConfig>> {
        let asked = self.transport.call(&self.peer, call, self.encode(message)?);
        match tokio::time::timeout(limit, asked).await {
            Ok(answer) => decode(answer),
            Err(elapsed) => Err(NetworkError::new(&elapsed).into()),
        }
    }

    /// Sends a heartbeat as a separate call, so that it does not queue behind log entries.
    async fn beat(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        limit: Duration,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.ask(PeerCall::Heartbeat, &request, limit).await
    }

    fn beats<S>(&self, requests: S, limit: Duration) -> Answers<'_>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        requests.then(move |request| self.beat(request, limit)).boxed()
    }

    /// Waits for the first request before opening the stream, so that a peer is contacted only with a message to send.
    async fn open_stream<S>(&self, mut requests: S) -> Result<Answers<'_>, RPCError<TypeConfig>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let route = self.route;
        let Some(first) = requests.next().await else { return Ok(stream::empty().boxed()) };
        let requests = stream::iter([first]).chain(requests);
        let outstanding = Arc::new(AtomicU64::new(0));
        let asked = Arc::clone(&outstanding);
        let (guard, messages) = until_guard_dropped(requests.map(move |request| {
            asked.fetch_add(1, Ordering::Relaxed);
            wire::request(route, &request)
        }));
        // openraft polls a stream to its end, and keeps the log open meanwhile. A hung peer must not delay a shutdown.
        let mut running = self.running.clone();
        let mut stopped = async move { running.changed().await }.boxed();
        let answers = tokio::select! {
            biased;
            _ = &mut stopped => return Ok(stream::empty().boxed()),
            opened = self.transport.append(&self.peer, messages) => opened.map_err(|error| failed(&error))?,
        };
        let pending_appends =
            PendingAppends { answers, outstanding, peer: self.peer.node, limit: self.answer_limit };
        let answers = pending_appends.with_timeout().map(move |answer| {
            let _held = &guard;
            decode(answer)
        });
        Ok(answers.take_until(stopped).boxed())
    }
}

fn decode<A: Message>(answer: Result<Bytes, PeerError>) -> Result<A, RPCError<TypeConfig>> {
    let bytes = answer.map_err(|error| failed(&error))?;
    wire::read_answer(bytes).map_err(|error| NetworkError::new(&error).into())
}

/// Maps a transport error. openraft backs off after `Unreachable`, and at first retries immediately after
/// `NetworkError`.
fn failed(error: &PeerError) -> RPCError<TypeConfig> {
    match error {
        // A peer that rejected a request would reject an immediate retry too.
        PeerError::Unreachable { .. } | PeerError::Refused { .. } => Unreachable::new(error).into(),
        PeerError::Broken { .. } => NetworkError::new(error).into(),
    }
}

impl NetBackoff<TypeConfig> for PeerClient {
    fn backoff(&self) -> Option<Backoff> {
        let delays = blixard_core::ports::backoff::Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        Some(Backoff::new(delays))
    }
}

impl NetStreamAppend<TypeConfig> for PeerClient {
    fn stream_append<S>(
        &mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'_, Result<Answers<'_>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        match self.purpose {
            Purpose::Heartbeat => std::future::ready(Ok(self.beats(requests, option.hard_ttl()))).boxed(),
            Purpose::Replication => self.open_stream(requests).boxed(),
        }
    }
}

/// A peer's outstanding responses to the log entries sent to it, with a timeout. openraft does not purge entries that
/// are in flight to a peer. After the timeout openraft may purge them, and later sends the peer a snapshot, which has
/// no timeout.
struct PendingAppends {
    answers: Incoming,
    outstanding: Arc<AtomicU64>,
    peer: NodeId,
    limit: Duration,
}

impl PendingAppends {
    async fn answer(&mut self) -> Option<Result<Bytes, PeerError>> {
        loop {
            let is_waiting = self.outstanding.load(Ordering::Relaxed) > 0;
            match tokio::time::timeout(self.limit, self.answers.next()).await {
                Ok(answer) => {
                    self.outstanding.fetch_sub(1, Ordering::Relaxed);
                    return answer;
                }
                Err(_) if is_waiting => {
                    let reason = format!("it did not acknowledge entries within {:?}", self.limit);
                    return Some(Err(PeerError::Broken { node: self.peer, reason }));
                }
                // Any unanswered append request was sent during this timeout interval, so wait for another interval.
                Err(_) => {}
            }
        }
    }

    /// The peer's responses to append requests. The stream ends after the first error or timeout.
    fn with_timeout(self) -> Incoming {
        let next = |pending_appends: Option<Self>| async move {
            let mut pending_appends = pending_appends?;
            let answer = pending_appends.answer().await?;
            let is_open = answer.is_ok();
            Some((answer, is_open.then_some(pending_appends)))
        };
        stream::unfold(Some(self), next).boxed()
    }
}

/// Streams the messages until the returned guard is dropped. openraft waits for its request stream to be dropped before
/// it creates a new one, and a transport may hold it after the responses have ended.
fn until_guard_dropped<S, E>(messages: S) -> (oneshot::Sender<()>, Outgoing)
where
    S: Stream<Item = Result<Bytes, E>> + Send + Unpin + 'static,
    E: std::error::Error + Send + 'static,
{
    let (guard, dropped) = oneshot::channel::<()>();
    let held = stream::unfold((messages, dropped), |(mut messages, mut dropped)| async move {
        let next = tokio::select! {
            biased;
            _ = &mut dropped => None,
            next = messages.next() => next,
        };
        match next? {
            Ok(message) => Some((message, (messages, dropped))),
            Err(error) => {
                // Returning nothing ends the stream to the peer, and openraft then opens another.
                tracing::error!(%error, "cannot encode entries for a peer");
                None
            }
        }
    });
    (guard, held.boxed())
}

impl NetVote<TypeConfig> for PeerClient {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask(PeerCall::Vote, &Candidacy::from(request), option.hard_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask(PeerCall::PreVote, &Candidacy::from(request), option.hard_ttl()).await
    }
}

impl NetTransferLeader<TypeConfig> for PeerClient {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask(PeerCall::TransferLeadership, &request, option.hard_ttl()).await
    }
}

impl NetSnapshot<TypeConfig> for PeerClient {
    type SnapshotData = CheckpointBody;

    /// Sends a snapshot to a peer. There is no overall timeout, because the state may be large and the link slow. The
    /// transport detects a stalled peer.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, CheckpointBody>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let head = self.encode(&vote)?;
        let chunks = stream::iter([head]).chain(snapshot.snapshot.chunks()).boxed();
        let sent = self.transport.send_snapshot(&self.peer, chunks).then(delay_if_refused);
        let answer = tokio::select! {
            biased;
            closed = cancel => return Err(closed.into()),
            answer = sent => answer,
        };
        Ok(SnapshotResponse::new(decode(answer)?))
    }
}

/// Waits before returning a peer's rejection, so that Raft does not retry immediately.
async fn delay_if_refused(answer: Result<Bytes, PeerError>) -> Result<Bytes, PeerError> {
    if matches!(answer, Err(PeerError::Refused { .. })) {
        tokio::time::sleep(SNAPSHOT_RETRY_DELAY).await;
    }
    answer
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::no_peers::NoPeers;

    #[tokio::test]
    async fn stream_opens_only_after_first_request() {
        let answer_limit = Duration::from_secs(10);
        let network = PeerNetwork::new(Arc::new(NoPeers), 1, answer_limit);
        let mut client = network.client(2, &Peer::default(), Purpose::Replication);
        let option = || RPCOption::new(Duration::from_secs(1));
        let request = AppendEntriesRequest {
            vote: Vote::new(1, 1),
            prev_log_id: None,
            leader_commit: None,
            entries: Vec::new(),
        };

        let waits = client.stream_append(stream::pending(), option()).now_or_never().is_none();
        assert!(waits, "the peer was contacted without a request");
        let tried = client.stream_append(stream::iter([request]), option()).now_or_never();
        assert!(matches!(tried, Some(Err(RPCError::Unreachable(_)))));
    }

    #[tokio::test(start_paused = true)]
    async fn only_rejected_snapshot_delays_retry() {
        let (node, begun) = (NodeId(2), tokio::time::Instant::now());
        delay_if_refused(Ok(Bytes::new())).await.unwrap();
        delay_if_refused(Err(PeerError::Broken { node, reason: String::new() })).await.unwrap_err();
        assert_eq!(begun.elapsed(), Duration::ZERO);
        delay_if_refused(Err(PeerError::Refused { node, reason: String::new() })).await.unwrap_err();
        assert_eq!(begun.elapsed(), SNAPSHOT_RETRY_DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn append_times_out_only_with_outstanding_requests() {
        let (limit, outstanding) = (Duration::from_secs(10), Arc::new(AtomicU64::new(0)));
        let answers = stream::iter([Ok(Bytes::new())]).chain(stream::pending()).boxed();
        outstanding.store(1, Ordering::Relaxed);
        let mut answers =
            PendingAppends { answers, outstanding: Arc::clone(&outstanding), peer: NodeId(2), limit }
                .with_timeout();
        assert_eq!(answers.next().await, Some(Ok(Bytes::new())));
        assert!(tokio::time::timeout(limit * 9, answers.next()).await.is_err(), "no request is outstanding");

        outstanding.store(1, Ordering::Relaxed);

        let timed_out = answers.next().await;
        assert_matches!(timed_out, Some(Err(PeerError::Broken { node: NodeId(2), .. })));
        assert_eq!(answers.next().await, None);
    }
}
