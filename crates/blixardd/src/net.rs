//! The daemon's networking: the local Unix socket, mutual TLS between nodes, and joining a cluster.

pub(crate) mod api_listener;
pub(crate) mod cluster;
mod connection_limit;
pub(crate) mod http2;
pub(crate) mod incoming;
pub(crate) mod join;
pub(crate) mod local;
pub(crate) mod metrics_listener;
pub(crate) mod servers;
pub(crate) mod socket;
pub(crate) mod write_passthrough;
