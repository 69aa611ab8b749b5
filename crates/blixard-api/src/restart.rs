//! The metadata with which a waiting call survives a restart of the daemon.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// Marks the error of a daemon that is shutting down. The call can be repeated once the daemon is back.
pub const STOPPING: &str = "blixard-stopping";

/// Marks a repeated call whose change was accepted long ago, so that the server may have forgotten its request ID.
pub const RESUMED: &str = "blixard-resumed";

/// The error of a call that ends because its server shuts down.
#[must_use]
pub fn stopping(text: impl Into<String>) -> Status {
    let mut status = Status::unavailable(text);
    status.metadata_mut().insert(STOPPING, MetadataValue::from_static("1"));
    status
}

/// Whether the daemon has gone away, or is about to. An error with a source comes from the local transport.
#[must_use]
pub fn is_disconnection(status: &Status) -> bool {
    std::error::Error::source(status).is_some() || status.metadata().contains_key(STOPPING)
}
