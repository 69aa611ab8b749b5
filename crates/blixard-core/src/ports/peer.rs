//! Raft traffic between nodes: outgoing ([`PeerTransport`]) and incoming ([`PeerEndpoint`]).
//!
//! There are three kinds: one long-lived stream of appended entries, unary calls, and snapshots. Out of scope: the
//! meaning of the bytes, and how peers connect.

use std::fmt;
use std::sync::Arc;

use blixard_model::NodeId;
use bytes::Bytes;

use super::{BoxFuture, BoxStream};

/// A peer and its address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAddress {
    /// The peer's node ID. The transport verifies that the responding server is this node.
    pub node: NodeId,
    /// The address of the peer's Raft endpoint, as recorded in the membership.
    pub address: String,
}

/// The Raft calls between servers that have one request and one response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerCall {
    /// A leader's heartbeat. Appended entries and snapshots never delay it.
    Heartbeat,
    /// A Raft candidate requests a vote.
    Vote,
    /// A server asks whether it would get a vote, before it starts a Raft election.
    PreVote,
    /// A leader asks a follower to take over.
    TransferLeadership,
}

impl PeerCall {
    /// Every kind of Raft call that has one request and one response.
    pub const ALL: [Self; 4] = [Self::Heartbeat, Self::Vote, Self::PreVote, Self::TransferLeadership];
}

/// A stream of Raft messages to send to a peer.
pub type Outgoing = BoxStream<'static, Bytes>;
/// A peer's responses. The stream ends after the first error.
pub type Incoming = BoxStream<'static, Result<Bytes, PeerError>>;
/// Incoming messages from a peer. The stream ends after the first error. An end without an error means that the sender
/// finished and everything arrived.
pub type ReceivedMessages = BoxStream<'static, Result<Bytes, SenderGone>>;

/// Sends Raft traffic to peers.
///
/// An unresponsive peer is detected within seconds, and its streams and calls then fail. Dropping a future cancels the
/// call.
pub trait PeerTransport: fmt::Debug + Send + Sync + 'static {
    /// Opens a stream that sends Raft log entries to a peer. Messages are pipelined and arrive complete and in order.
    /// Responses come in the same order. Dropping the response stream closes it.
    fn append(
        &self,
        peer: &PeerAddress,
        messages: Outgoing,
    ) -> BoxFuture<'static, Result<Incoming, PeerError>>;

    /// Sends one Raft request to a peer and returns the response.
    fn call(
        &self,
        peer: &PeerAddress,
        call: PeerCall,
        message: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>>;

    /// Sends a snapshot in chunks, with backpressure. The response comes once the peer has installed it. Dropping the
    /// future cancels the transfer, and the peer discards what it has received.
    fn send_snapshot(
        &self,
        peer: &PeerAddress,
        chunks: Outgoing,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>>;
}

/// A shared handle to the transport for Raft messages.
pub type SharedPeerTransport = Arc<dyn PeerTransport>;

/// Handles Raft traffic from peers.
pub trait PeerEndpoint: Send + Sync + 'static {
    /// Receives Raft log entries from the leader. Responses come in message order, and end with the messages or after
    /// an error. The sender then opens a new stream.
    fn append(&self, messages: ReceivedMessages) -> BoxStream<'static, Result<Bytes, PeerRefusal>>;

    /// Handles one Raft request from a peer and returns the response.
    fn answer(&self, call: PeerCall, message: Bytes) -> BoxFuture<'static, Result<Bytes, PeerRefusal>>;

    /// Receives a snapshot, and responds once it is installed. Memory use is bounded by the chunk size.
    fn install_snapshot(&self, chunks: ReceivedMessages) -> BoxFuture<'static, Result<Bytes, PeerRefusal>>;
}

/// A shared handle to the receiver of Raft messages.
pub type SharedPeerEndpoint = Arc<dyn PeerEndpoint>;

/// Why a request to a peer failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// There is no connection to the peer, and nothing was sent.
    #[error("node {node} is unreachable: {reason}")]
    Unreachable { node: NodeId, reason: String },
    /// The connection to the peer broke; what was sent may have arrived.
    #[error("the connection to node {node} broke: {reason}")]
    Broken { node: NodeId, reason: String },
    #[error("node {node} rejected the request: {reason}")]
    Refused { node: NodeId, reason: String },
}

/// The peer that was sending a Raft stream disconnected before the end of the stream.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the sender of a Raft stream disconnected: {reason}")]
pub struct SenderGone {
    pub reason: String,
}

/// Why a node rejects a Raft message from a peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerRefusal {
    /// The message is for another node, because an address was reassigned.
    #[error("this is node {this}, the message is for node {meant}")]
    NotThisNode { this: NodeId, meant: NodeId },
    #[error("this node takes no part in elections until it has the log up to its admission")]
    NotAdmitted,
    #[error("cannot decode the Raft message: {reason}")]
    BadMessage { reason: String },
    /// A snapshot was incomplete or corrupt, or could not be written.
    #[error("cannot install the snapshot: {reason}")]
    Snapshot { reason: String },
    #[error(transparent)]
    SenderGone(#[from] SenderGone),
    #[error("the consensus node has stopped: {reason}")]
    Stopped { reason: String },
}
