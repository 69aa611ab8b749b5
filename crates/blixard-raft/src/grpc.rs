//! Implements the [`PeerTransport`](blixard_core::ports::peer::PeerTransport) trait, which carries Raft messages
//! between nodes, with gRPC.
//!
//! This module manages the connections to other nodes: their number, timeouts and backoff. Raft messages are opaque
//! bytes here, and the [`Dialer`] secures connections.
//!
//! ```text
//! PeerTransport ─► GrpcPeers ─► Channels ─► Dialer ~~~ service() ─► PeerEndpoint
//! ```
//!
//! Time comes from tokio, connections come from the dialer, and tasks run on the caller's runtime, so a simulation can
//! control all three.

mod channels;
mod client;
mod dialer;
mod keepalive;
mod server;

pub use channels::{ChannelKind, Channels, PeerLink};
pub use client::GrpcPeers;
pub use dialer::{DialError, Dialer, PlainDialer, configure};
pub use keepalive::Keepalive;
pub use server::{CANCELLED_CALLS_MAX, PeerService, configure_server, service};

/// The maximum size of a Raft message between nodes. Append messages are about 1 MiB and snapshot chunks are smaller.
/// The rest leaves space for a final command of almost 1 MiB.
pub const MAX_MESSAGE_BYTES: usize = 4 * 1024 * 1024;
