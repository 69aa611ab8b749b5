//! Gives every server access to the Raft log by forwarding writes and linearizable reads to the leader.
//!
//! Finds the leader, retries when it changes, and fails with one clear error after a timeout. Retrying is safe because
//! each command carries a request ID and is applied at most once.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use blixard_api::v1::peer_service_client::PeerServiceClient;
use blixard_api::v1::{ProposeRequest, ReadIndexRequest, propose_response, read_index_response};
use blixard_core::ports::BoxStream;
use blixard_core::ports::consensus::{
    Applied, Consensus, LinearizeError, ProposeError, RaftStatus, SharedConsensus,
};
use blixard_model::{LogPosition, NodeId};
use futures_util::StreamExt;
use tonic::Status;
use tonic::transport::Channel;

use crate::election::leader_other_than;

/// Connects to any node of the cluster.
#[async_trait]
pub trait PeerChannels: Send + Sync + 'static {
    /// Returns an authenticated channel to `node`.
    async fn channel(&self, node: NodeId) -> Result<Channel, Status>;

    /// Returns a separate channel to `node` for streams that are forwarded for clients, so that a slow client does not
    /// block other traffic.
    async fn bulk_channel(&self, node: NodeId) -> Result<Channel, Status> {
        self.channel(node).await
    }

    /// Returns a channel to the address of `node` on which neither side is authenticated.
    async fn unverified_channel(&self, node: NodeId) -> Result<Channel, Status> {
        self.channel(node).await
    }

    /// Adapts a timeout that suits nodes in one data centre to the configured profile.
    fn timeout(&self, nearby: Duration) -> Duration {
        nearby
    }

    /// Whether other nodes have recently rejected this node's certificate, as they do after its removal.
    fn is_rejected(&self) -> bool {
        false
    }
}

/// How long a call waits for a leader with a quorum. An election takes a fraction of a second, so reaching this timeout
/// means that this server is partitioned, or too many servers are down or overloaded.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(8);

/// Delay before retrying to forward a request to the leader. It is short compared with an election.
const FORWARD_RETRY_DELAY: Duration = Duration::from_millis(25);

/// A handle to the Raft log that forwards requests to the leader.
pub struct Forwarding {
    log: SharedConsensus,
    peers: Arc<dyn PeerChannels>,
}

/// The result of one attempt to forward a request to the leader.
enum Attempt<T, E> {
    Done(Result<T, E>),
    Retry,
}

/// Set once the leader has responded. A timeout after that is caused by this server, and not by the quorum.
type Confirmed = OnceLock<()>;

impl Forwarding {
    pub fn new(log: SharedConsensus, peers: Arc<dyn PeerChannels>) -> Self {
        Self { log, peers }
    }

    /// Repeats an attempt until it has a result: `here` while this server leads, and otherwise `there`, which is
    /// cancelled when another leader is elected. Returns `None` after [`QUORUM_TIMEOUT`].
    async fn at_leader<T, E, Here, There>(
        &self,
        stopped: fn(String) -> E,
        here: impl Fn() -> Here,
        there: impl Fn(NodeId) -> There,
    ) -> Option<Result<T, E>>
    where
        Here: Future<Output = Attempt<T, E>>,
        There: Future<Output = Attempt<T, E>>,
    {
        let attempts = async {
            loop {
                let raft_status = self.log.raft_status();
                if let Some(reason) = raft_status.stopped {
                    return Err(stopped(reason));
                }
                let attempt = match raft_status.leader {
                    None => Attempt::Retry,
                    Some(leader) if leader == raft_status.node => here().await,
                    Some(leader) => tokio::select! {
                        biased;
                        attempt = there(leader) => attempt,
                        _ = leader_other_than(&*self.log, Some(leader)) => Attempt::Retry,
                    },
                };
                if let Attempt::Done(done) = attempt {
                    return done;
                }
                tokio::time::sleep(FORWARD_RETRY_DELAY).await;
            }
        };
        tokio::time::timeout(QUORUM_TIMEOUT, attempts).await.ok()
    }

    async fn write_here(&self, command: Vec<u8>) -> Attempt<Applied, ProposeError> {
        match self.log.propose(command).await {
            Err(ProposeError::NotLeader { .. } | ProposeError::OutcomeUnknown) => Attempt::Retry,
            done => Attempt::Done(done),
        }
    }

    async fn write_there(
        &self,
        leader: NodeId,
        command: Vec<u8>,
        confirmed: &Confirmed,
    ) -> Attempt<Applied, ProposeError> {
        use propose_response::Result as Answer;
        let Ok(channel) = self.peers.channel(leader).await else { return Attempt::Retry };
        let request = ProposeRequest { command: command.into() };
        match PeerServiceClient::new(channel).propose(request).await.map(tonic::Response::into_inner) {
            Ok(response) => match response.result {
                Some(Answer::Applied(applied)) => {
                    // Wait until this server has applied the command too, so that callers can read their own writes.
                    self.applied(applied.index, confirmed).await;
                    let position = LogPosition { term: applied.term, index: applied.index };
                    Attempt::Done(Ok(Applied { outcome: applied.outcome.to_vec(), position }))
                }
                Some(Answer::NotLeader(_) | Answer::OutcomeUnknown(_)) | None => Attempt::Retry,
            },
            Err(status) if status.code() == tonic::Code::InvalidArgument => {
                Attempt::Done(Err(ProposeError::Refused { reason: status.message().to_owned() }))
            }
            Err(_) => Attempt::Retry,
        }
    }

    async fn read(&self, lease: Lease) -> Result<LogPosition, LinearizeError> {
        let confirmed = Confirmed::new();
        let read = self.at_leader(
            |reason| LinearizeError::Stopped { reason },
            || self.read_here(lease),
            |leader| self.read_there(leader, &confirmed),
        );
        read.await.unwrap_or_else(|| {
            Err(confirmed.get().map_or(LinearizeError::NoQuorum, |()| LinearizeError::Behind))
        })
    }

    async fn read_here(&self, lease: Lease) -> Attempt<LogPosition, LinearizeError> {
        let read = match lease {
            Lease::Never => self.log.linearize(),
            Lease::IfHeld => self.log.linearize_by_lease(),
        };
        match read.await {
            Err(LinearizeError::NotLeader { .. } | LinearizeError::NoQuorum) => Attempt::Retry,
            done => Attempt::Done(done),
        }
    }

    async fn read_there(
        &self,
        leader: NodeId,
        confirmed: &Confirmed,
    ) -> Attempt<LogPosition, LinearizeError> {
        use read_index_response::Result as Answer;
        let Ok(channel) = self.peers.channel(leader).await else { return Attempt::Retry };
        let answer = PeerServiceClient::new(channel).read_index(ReadIndexRequest {}).await;
        match answer.map(|response| response.into_inner().result) {
            Ok(Some(Answer::Index(index))) => match self.applied(index, confirmed).await {
                Some(position) => Attempt::Done(Ok(position)),
                None => Attempt::Retry,
            },
            Ok(Some(Answer::NotLeader(_) | Answer::NoQuorum(_)) | None) | Err(_) => Attempt::Retry,
        }
    }

    /// Waits until this server has applied the Raft log entry at `index`. Returns `None` if the Raft node stops first.
    async fn applied(&self, index: u64, confirmed: &Confirmed) -> Option<LogPosition> {
        confirmed.get_or_init(|| ());
        let mut raft_statuses = self.log.raft_statuses();
        while let Some(raft_status) = raft_statuses.next().await {
            if let Some(applied) = raft_status.applied.filter(|applied| applied.index >= index) {
                return Some(applied);
            }
        }
        None
    }
}

/// Whether the Raft leader may serve a read while its leader lease is valid, without first confirming its leadership
/// with a quorum.
#[derive(Debug, Clone, Copy)]
enum Lease {
    Never,
    IfHeld,
}

#[async_trait]
impl Consensus for Forwarding {
    async fn propose(&self, command: Vec<u8>) -> Result<Applied, ProposeError> {
        let confirmed = Confirmed::new();
        let written = self.at_leader(
            |reason| ProposeError::Stopped { reason },
            || self.write_here(command.clone()),
            |leader| self.write_there(leader, command.clone(), &confirmed),
        );
        written
            .await
            .unwrap_or_else(|| Err(confirmed.get().map_or(ProposeError::NoQuorum, |()| ProposeError::Behind)))
    }

    async fn linearize(&self) -> Result<LogPosition, LinearizeError> {
        self.read(Lease::Never).await
    }

    async fn linearize_by_lease(&self) -> Result<LogPosition, LinearizeError> {
        self.read(Lease::IfHeld).await
    }

    fn raft_status(&self) -> RaftStatus {
        self.log.raft_status()
    }

    fn raft_statuses(&self) -> BoxStream<'static, RaftStatus> {
        self.log.raft_statuses()
    }
}

#[cfg(test)]
mod tests;
