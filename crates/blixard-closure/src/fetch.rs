//! Fetches closures from peers into the local store.
//!
//! ```text
//! manifest (any peer, verified) ─▶ importer lists missing paths ─▶ check free space ─▶ large files, in blocks
//!   ─▶ all peers in parallel, from one queue ─▶ importer verifies and unpacks ─▶ register ─▶ hold
//! ```
//! The importer is the privileged process that writes to the store. Memory is bounded: each peer has an HTTP/2 flow
//! control window, a few chunks wait for the importer, and back-pressure reaches the sender's disk. Out of scope:
//! `blixard_core::store::transfer` decides which peer is asked for which path, and when a peer is dropped.

mod delta;
mod manifest;
mod peer;
mod session;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ports::Clock;
use blixard_core::ports::closure::{ClosureFetcher, FetchError, FetchProgress, HeldClosure};
use blixard_core::ports::nix::NixStore;
use blixard_core::store::transfer::PeerFault;
use blixard_model::{ClosureRef, NodeId, VmId};
use tonic::Status;
use tonic::transport::Channel;

use crate::Downloads;
use crate::import::client::ImporterCommand;
use crate::limits::{FetchLimits, Throttle};

/// Connects to other nodes. The HTTP/2 stream and connection windows must be [`FetchLimits::window`], which bounds the
/// memory that one peer can occupy.
#[async_trait]
pub trait PeerAccess: Send + Sync + 'static {
    /// Returns a channel to the node's closure service.
    async fn channel(&self, node: NodeId) -> Result<Channel, String>;
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

async fn connect(access: &dyn PeerAccess, node: NodeId) -> Result<Channel, PeerFault> {
    let late = |_| PeerFault::Broken(format!("connection timed out after {} s", CONNECT_TIMEOUT.as_secs()));
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, access.channel(node)).await.map_err(late)?;
    connected.map_err(PeerFault::Broken)
}

#[expect(clippy::needless_pass_by_value, reason = "it is the argument of `map_err`")]
fn broken(status: Status) -> PeerFault {
    PeerFault::Broken(status.message().to_owned())
}

/// Fetches one closure at a time.
#[derive(Clone)]
pub struct Fetcher {
    peers: Arc<dyn PeerAccess>,
    store: Arc<dyn NixStore>,
    importer: ImporterCommand,
    limits: FetchLimits,
    throttle: Throttle,
    /// Serializes closure imports, because two of them would both create the store paths that they share.
    turn: Arc<tokio::sync::Mutex<()>>,
    downloads: Option<Downloads>,
}

impl Fetcher {
    pub fn new(
        peers: Arc<dyn PeerAccess>,
        store: Arc<dyn NixStore>,
        importer: ImporterCommand,
        clock: Arc<dyn Clock>,
        limits: FetchLimits,
    ) -> Self {
        let throttle = Throttle::new(limits.bytes_per_s, clock);
        Self { peers, store, importer, limits, throttle, turn: Arc::default(), downloads: None }
    }

    /// Relays large files between the hosts that fetch them at the same time. Pass `None` if other nodes cannot reach
    /// this one.
    #[must_use]
    pub fn relaying(self, downloads: Option<Downloads>) -> Self {
        Self { downloads, ..self }
    }

    /// The limit for downloads, for other transfers to share.
    pub fn pace(&self) -> Arc<dyn blixard_core::ports::moves::Pace> {
        Arc::new(self.throttle.clone())
    }
}

#[async_trait]
impl ClosureFetcher for Fetcher {
    async fn fetch(
        &self,
        vm: VmId,
        closure: ClosureRef,
        peers: Vec<NodeId>,
        progress: FetchProgress,
    ) -> Result<HeldClosure, FetchError> {
        if peers.is_empty() {
            return Err(FetchError::NoPeers);
        }
        let _turn = self.turn.lock().await;
        let (manifest, honest) = manifest::fetch(self.peers.as_ref(), &closure, &peers).await?;
        let peers = honest.into_iter().take(self.limits.peers).collect();
        session::run(self, &vm, closure, manifest, peers, &progress).await
    }
}

#[cfg(test)]
mod tests;
