//! The metadata with which a waiting call survives a restart of the daemon.

use tonic::Status;

use crate::reason::{Reason, has_reason, with_reason};

/// Marks a repeated call whose change was accepted long ago, so that the server may have forgotten its request ID.
pub const RESUMED: &str = "blixard-resumed";

/// The error of a call that ends because its server shuts down.
pub fn stopping(text: impl Into<String>) -> Status {
    with_reason(Status::unavailable(text), Reason::Stopping)
}

/// Whether the daemon has gone away, or is about to. An error with a source comes from the local transport.
pub fn is_disconnection(status: &Status) -> bool {
    std::error::Error::source(status).is_some() || has_reason(status, Reason::Stopping)
}
