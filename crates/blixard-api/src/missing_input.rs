//! Names, in a gRPC status, the flake input that the builder needs from the caller.

use blixard_model::StorePath;
use tonic::Status;

const KEY: &str = "blixard-missing-input";

/// Adds the store path of the flake input that the builder lacks to a gRPC error status.
pub fn with_missing_input(mut status: Status, path: &StorePath) -> Status {
    // A store path is printable ASCII, so it is always a valid gRPC metadata value.
    if let Ok(value) = path.as_str().parse() {
        status.metadata_mut().insert(KEY, value);
    }
    status
}

/// The store path of the flake input that the caller should upload, if the gRPC status names one.
pub fn missing_input_of(status: &Status) -> Option<StorePath> {
    status.metadata().get(KEY)?.to_str().ok()?.parse().ok()
}
