//! Identifiers. Each has its own type, so that one kind of number, such as a VM's epoch, cannot be passed as another,
//! such as its generation.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::text::serde_as_text;

/// Declares a counter: an ordered `u64` newtype that displays as its number.
macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl $name {
            /// The next higher value of this counter.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(out)
            }
        }
    };
}

counter!(
    /// The number of a long operation, such as a snapshot or a backup. Numbers start at 1.
    OperationId
);
counter!(
    /// The ID of a node, from 1. It is never reused after the node is removed.
    NodeId
);
counter!(
    /// The number of a VM's placement. Two hosts never run the same VM at the same epoch.
    Epoch
);
counter!(
    /// The number of a VM's generation (a closure and a spec), from 1.
    GenerationNumber
);
counter!(
    /// A revision of the cluster state: the index of the Raft log entry that made a change. Clients resume watching
    /// events from a revision.
    Revision
);
counter!(
    /// The serial number of a node certificate, counted across the cluster from 1. An unknown serial below the highest
    /// is revoked, and one above it is newer than the local state.
    CertificateSerial
);
counter!(
    /// The number of a period in the cluster's history. It increases when a cluster is recovered or restored, so that
    /// older messages are rejected.
    Incarnation
);

/// Declares a 128-bit random identifier, shown as 32 lower-case hex digits.
macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub [u8; 16]);

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str(data_encoding::HEXLOWER.encode_mut_str(&self.0, &mut [0; 32]))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(out, "{}({self})", stringify!($name))
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                parse_hex(text).map(Self)
            }
        }

        serde_as_text!($name);
    };
}

random_id!(
    /// The random ID that a cluster gets when it is initialised.
    ClusterId
);
random_id!(
    /// Identifies one run of `blixard deploy`.
    DeploymentId
);
random_id!(
    /// The idempotency key of a mutating request. The same ID changes the state only once.
    RequestId
);
random_id!(
    /// Identifies one API call that uploads flake sources.
    UploadId
);
random_id!(
    /// The random ID of one run of a node's daemon. Reports from an earlier run are rejected.
    DaemonId
);

/// A string that is not 32 lower-case hex digits.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid ID: expected 32 lower-case hex digits, got {0:?}")]
pub struct IdError(String);

fn parse_hex(text: &str) -> Result<[u8; 16], IdError> {
    let mut id = [0; 16];
    let decoded = data_encoding::HEXLOWER.decode_len(text.len()) == Ok(id.len())
        && data_encoding::HEXLOWER.decode_mut(text.as_bytes(), &mut id).is_ok();
    if decoded { Ok(id) } else { Err(IdError(text.to_owned())) }
}

/// The position of an entry in the replicated log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct LogPosition {
    /// The Raft term of the leader that proposed the entry.
    pub term: u64,
    /// The entry's index in the Raft log, starting at 0.
    pub index: u64,
}

impl LogPosition {
    /// The state revision of a change that was made by the log entry at this position.
    pub const fn revision(self) -> Revision {
        Revision(self.index)
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}", self.term, self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_id_round_trips() {
        let id = RequestId([0xab; 16]);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(serde_json::from_str::<RequestId>(&serde_json::to_string(&id).unwrap()).unwrap(), id);
    }

    #[test]
    fn random_id_rejects_other_lengths_and_digits() {
        for text in ["", "ab", &"ab".repeat(17), &"AB".repeat(16), &"zz".repeat(16), &"é".repeat(16)] {
            assert!(text.parse::<RequestId>().is_err(), "{text:?}");
        }
    }
}
