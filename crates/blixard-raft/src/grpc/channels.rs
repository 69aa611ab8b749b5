//! Channels to peers, one per kind of traffic, so that no kind delays another.
//!
//! ```text
//! new ─► healthy ◄─► backing off: fails immediately until the delay, which doubles per failure, has passed
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::ports::peer::{PeerAddress, PeerError};
use blixard_model::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::Channel;

use super::dialer::Dialer;

/// Bounds of the backoff after a failure to reach a peer. The maximum limits both how late a recovered peer is noticed
/// and how often a dead one is tried.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// The kind of traffic on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChannelKind {
    /// Raft log entries that are being replicated: bulk data, in order.
    Append,
    /// Heartbeats and votes: small and latency-sensitive.
    Calls,
    /// Raft snapshots, which are the largest transfers between servers.
    Snapshots,
    /// Forwarded user requests, and all other non-Raft traffic.
    Requests,
}

type Links = BTreeMap<(NodeId, ChannelKind), Arc<State>>;

/// This node's gRPC channels to its peers. Clones share the channels.
#[derive(Debug, Clone)]
pub struct Channels {
    dialer: Arc<dyn Dialer>,
    links: Arc<Mutex<Links>>,
}

#[derive(Debug)]
struct State {
    address: String,
    channel: Channel,
    backoff: Mutex<Backoff>,
}

#[derive(Debug, Default)]
struct Backoff {
    /// Number of consecutive failures to reach the peer.
    failures: u32,
    until: Option<Instant>,
    reason: String,
}

/// A channel to one peer, with methods to report success and failure.
#[derive(Debug, Clone)]
pub struct PeerLink {
    peer: NodeId,
    state: Arc<State>,
}

impl Channels {
    pub fn new(dialer: Arc<dyn Dialer>) -> Self {
        Self { dialer, links: Arc::default() }
    }

    /// Returns the channel to a peer.
    ///
    /// # Errors
    /// Fails immediately during the backoff after a failure, or if the address is invalid.
    pub fn link(&self, peer: &PeerAddress, kind: ChannelKind) -> Result<PeerLink, PeerError> {
        let state = self.state(peer, kind)?;
        let backoff = state.backoff.lock();
        if let Some(until) = backoff.until
            && Instant::now() < until
        {
            let reason = format!("backing off after a failure: {}", backoff.reason);
            return Err(PeerError::Unreachable { node: peer.node, reason });
        }
        drop(backoff);
        Ok(PeerLink { peer: peer.node, state })
    }

    /// Drops all channels to a node, for example after its removal.
    pub fn forget(&self, node: NodeId) {
        self.links.lock().retain(|(known, _), _| *known != node);
    }

    fn state(&self, peer: &PeerAddress, kind: ChannelKind) -> Result<Arc<State>, PeerError> {
        let mut links = self.links.lock();
        let known = links.get(&(peer.node, kind)).filter(|known| known.address == peer.address);
        if let Some(known) = known {
            return Ok(Arc::clone(known));
        }
        let channel = match kind {
            ChannelKind::Snapshots => self.dialer.bulk_channel(peer),
            ChannelKind::Append | ChannelKind::Calls | ChannelKind::Requests => self.dialer.channel(peer),
        };
        let channel =
            channel.map_err(|error| PeerError::Unreachable { node: peer.node, reason: error.to_string() })?;
        let state = Arc::new(State { address: peer.address.clone(), channel, backoff: Mutex::default() });
        links.insert((peer.node, kind), Arc::clone(&state));
        Ok(state)
    }
}

impl PeerLink {
    pub fn channel(&self) -> Channel {
        self.state.channel.clone()
    }

    pub fn peer(&self) -> NodeId {
        self.peer
    }

    /// Records that the peer responded, which ends the reconnection backoff.
    pub fn worked(&self) {
        let mut backoff = self.state.backoff.lock();
        if backoff.failures > 0 {
            tracing::info!(node = %self.peer, "connection to peer restored");
            *backoff = Backoff::default();
        }
    }

    /// Records a failure to reach the peer, which starts or extends the reconnection backoff.
    pub fn failed(&self, reason: &str) {
        let mut backoff = self.state.backoff.lock();
        if backoff.failures == 0 {
            tracing::info!(node = %self.peer, reason, "connection to peer failed");
        }
        let delay = BACKOFF_MIN.saturating_mul(1 << backoff.failures.min(16)).min(BACKOFF_MAX);
        backoff.failures = backoff.failures.saturating_add(1);
        backoff.until = Some(Instant::now() + delay);
        reason.clone_into(&mut backoff.reason);
    }
}

#[cfg(test)]
mod tests;
