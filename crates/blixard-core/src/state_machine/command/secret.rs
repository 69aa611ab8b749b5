//! The commands for secrets. They require state machine version 6, and never contain a key or plaintext.

use blixard_types::{SecretId, Sha256Hash};

/// A change of the cluster key or of a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecretCommand {
    /// Selects the cluster key, which a majority of the voters has stored. Only the first such command has an effect.
    AdoptKey { fingerprint: Sha256Hash },
    /// Stores a secret. If its value changes, the VMs that use it are restarted.
    Set {
        id: SecretId,
        /// The encrypted value in base64. Encryption is deterministic, so equal values have equal ciphertexts.
        ciphertext: String,
    },
    /// Deletes a secret that no VM uses.
    Delete { id: SecretId },
}
