//! The node's signing key.

use crate::deploy::state::signature::NodeKey;

/// Signs with the node's private key, which is never exposed.
pub trait Signer: Send + Sync + 'static {
    /// The public half of the node's signing key.
    fn key(&self) -> NodeKey;

    /// An ed25519 signature of these bytes.
    fn sign(&self, bytes: &[u8]) -> [u8; 64];
}
