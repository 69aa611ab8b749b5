//! Fetching closures from other nodes.

use std::any::Any;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_model::{ClosureRef, NodeId, VmId};

use crate::store::transfer::{InsufficientCapacity, PeerFault, TransferProgress};

/// Receives the progress of a closure fetch. It is called often and must not block.
pub type FetchProgress = Arc<dyn Fn(TransferProgress) + Send + Sync>;

/// Protects a closure in the store from garbage collection until dropped. Add a permanent GC root before dropping this
/// guard.
pub struct HeldClosure(pub Box<dyn Any + Send + Sync>);

impl std::fmt::Debug for HeldClosure {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("HeldClosure")
    }
}

/// Why a closure fetch failed. No path of the closure is registered in the store in that case.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error("no other node has the closure; run `blixard deploy` to rebuild it")]
    NoPeers,
    #[error("no peer could serve the closure: {}", list(.0))]
    Peers(Vec<(NodeId, PeerFault)>),
    #[error(transparent)]
    InsufficientCapacity(#[from] InsufficientCapacity),
    #[error("cannot import the closure into the Nix store: {reason}")]
    Import { reason: String },
}

fn list(faults: &[(NodeId, PeerFault)]) -> String {
    let faults: Vec<_> = faults.iter().map(|(node, fault)| format!("node {node}: {fault}")).collect();
    faults.join("; ")
}

/// Fetches closures into the local store.
#[async_trait]
pub trait ClosureFetcher: Send + Sync + 'static {
    /// Fetches the missing paths of a closure from `peers`, which are in order of preference. Large files reuse
    /// the blocks of an earlier generation of `vm`.
    async fn fetch(
        &self,
        vm: VmId,
        closure: ClosureRef,
        peers: Vec<NodeId>,
        progress: FetchProgress,
    ) -> Result<HeldClosure, FetchError>;
}
