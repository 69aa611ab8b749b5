//! The connections that carry gRPC: mutual TLS between nodes, TLS for API clients, and the local Unix socket. Every
//! listener limits the number of its connections, and the time that an unidentified caller may stay.
//!
//! Out of scope: the services on these connections, and who may call them.

pub mod api_listener;
pub mod connection_limit;
pub mod http2;
pub mod mesh;
pub mod peer_listener;
pub mod socket_listener;
mod stream;

use std::time::Duration;

/// Timeout of a TLS handshake, which needs only two round trips.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before accepting connections again after `accept` fails, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
