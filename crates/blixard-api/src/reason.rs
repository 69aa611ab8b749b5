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

/// Whether another node has rejected this node's certificate as revoked (RFC 8446, section 6.2).
///
/// A TLS alert has no metadata, and h2 keeps only the text of a failed read. So this is the one cause that is found by
/// its name.
pub fn is_revoked(error: &(dyn std::error::Error + 'static)) -> bool {
    blixard_model::chain(error).contains("CertificateRevoked")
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

    #[test]
    fn revocation_is_found_among_the_causes() {
        let alert = std::io::Error::other("received fatal alert: CertificateRevoked");
        assert!(is_revoked(&Status::from_error(Box::new(alert))));
        assert!(!is_revoked(&Status::unavailable("no leader")));
    }
}
