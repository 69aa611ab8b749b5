//! Carries a hint, which tells the user how to resolve an error, in the metadata of a gRPC status.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// The gRPC metadata key of an error's hint. It ends in `-bin` because a hint may contain non-ASCII text.
const KEY: &str = "blixard-hint-bin";

/// Attaches a hint for the user to a gRPC error status.
pub fn with_hint(mut status: Status, hint: &str) -> Status {
    status.metadata_mut().insert_bin(KEY, MetadataValue::from_bytes(hint.as_bytes()));
    status
}

/// Returns the hint for the user in a gRPC error status, if it has one.
pub fn hint_of(status: &Status) -> Option<String> {
    let bytes = status.metadata().get_bin(KEY)?.to_bytes().ok()?;
    String::from_utf8(bytes.to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_round_trips_through_status() {
        let status = Status::not_found("no such VM");
        assert_eq!(hint_of(&status), None);
        assert_eq!(hint_of(&with_hint(status, "try `vm list` – ü")).as_deref(), Some("try `vm list` – ü"));
    }
}
