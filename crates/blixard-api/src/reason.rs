//! Carries the reason for an error in the metadata of a gRPC status, so that no client has to search its message.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// The gRPC metadata key of a [`Reason`].
pub const KEY: &str = "blixard-reason";

/// A cause that a client handles differently from the others with the same code. Servers of 0.4.0 send none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The daemon is shutting down. The call can be repeated once it is back.
    Stopping,
    /// The call has no credential, or a malformed one.
    NoCredential,
    /// The server has ended a session, because it cannot check the API token without a leader.
    TokenUnchecked,
    /// The flake defines no VM.
    NoVms,
    /// The guest's journal has no entry of the requested units.
    NoJournalEntry,
}

impl Reason {
    /// The value in the metadata.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stopping => "stopping",
            Self::NoCredential => "no-credential",
            Self::TokenUnchecked => "token-unchecked",
            Self::NoVms => "no-vms",
            Self::NoJournalEntry => "no-journal-entry",
        }
    }
}

/// Attaches a reason to a gRPC error status.
pub fn with_reason(mut status: Status, reason: Reason) -> Status {
    status.metadata_mut().insert(KEY, MetadataValue::from_static(reason.name()));
    status
}

/// Whether a gRPC error status has this reason.
pub fn has_reason(status: &Status, reason: Reason) -> bool {
    status.metadata().get(KEY).is_some_and(|value| value == reason.name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_attached_reason_counts() {
        let status = Status::invalid_argument("no-vms");
        assert!(!has_reason(&status, Reason::NoVms));
        let status = with_reason(status, Reason::NoVms);
        assert!(has_reason(&status, Reason::NoVms));
        assert!(!has_reason(&status, Reason::Stopping));
    }
}
