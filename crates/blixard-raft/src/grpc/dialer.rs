//! The `Dialer` trait, which opens gRPC channels to other nodes, its plaintext implementation, and the settings that
//! all peer connections share.

use std::fmt;
use std::time::Duration;

use blixard_core::ports::peer::PeerAddress;
use tonic::transport::{Channel, Endpoint};

use super::keepalive::{self, Keepalive};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The HTTP/2 flow control window per stream. A client's connection gets twice as much. It holds several large messages, so that
/// the sender does not wait for a round trip between them.
pub(crate) const WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// Creates gRPC channels to other nodes.
pub trait Dialer: fmt::Debug + Send + Sync + 'static {
    /// Returns a lazy channel that connects on first use, reconnects automatically, and accepts only the named node.
    fn channel(&self, peer: &PeerAddress) -> Result<Channel, DialError>;

    /// Like [`Dialer::channel`], for a transfer that should survive a stall of the network.
    fn bulk_channel(&self, peer: &PeerAddress) -> Result<Channel, DialError> {
        self.channel(peer)
    }
}

/// Why a gRPC channel to another node cannot be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    #[error("invalid address {address:?}: expected host:port")]
    BadAddress { address: String },
}

/// Applies the settings that all peer connections share, with the default [`Keepalive`] for short calls.
pub fn configure(endpoint: Endpoint) -> Endpoint {
    Keepalive::default()
        .control(endpoint)
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(keepalive::INTERVAL)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
}

/// Connects without encryption or authentication. Only for tests and benchmarks on one machine.
#[derive(Debug, Clone, Copy)]
pub struct PlainDialer;

impl Dialer for PlainDialer {
    fn channel(&self, peer: &PeerAddress) -> Result<Channel, DialError> {
        let bad = || DialError::BadAddress { address: peer.address.clone() };
        if peer.address.is_empty() {
            return Err(bad());
        }
        let endpoint = Endpoint::from_shared(format!("http://{}", peer.address)).map_err(|_| bad())?;
        Ok(configure(endpoint).connect_lazy())
    }
}
