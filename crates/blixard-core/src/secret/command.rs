//! The commands for keys and secrets. They require state machine version 6, and never contain a key or plaintext.

use std::collections::BTreeSet;

use blixard_model::{SecretId, Sha256Hash};
use serde::{Deserialize, Serialize};

use crate::model::Generated;

/// A change of the cluster key or of a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub enum SecretCommand {
    /// Selects the cluster key, which a majority of the voters has stored. Only the first such command has an effect.
    AdoptKey { fingerprint: Sha256Hash },
    /// Stores a secret that is encrypted with the first cluster key. If its value changes, the VMs that use it are
    /// restarted.
    Set {
        id: SecretId,
        /// The encrypted value in base64. Encryption is deterministic, so equal values have equal ciphertexts.
        ciphertext: String,
    },
    /// Deletes a secret that no VM uses.
    Delete { id: SecretId },
    /// Like `Set`, with the cluster key `key`. Needs state machine version 10.
    SetWithKey { id: SecretId, ciphertext: String, key: Sha256Hash },
    /// Replaces the cluster key with one that a majority of the voters has stored. Each secret keeps its earlier key
    /// until it is re-encrypted. Needs state machine version 10.
    RotateKey { fingerprint: Sha256Hash },
    /// Stores a secret's unchanged value, encrypted with the cluster key `key`. Has no effect if the secret already uses
    /// that key. Needs state machine version 10.
    Reencrypt { id: SecretId, ciphertext: String, key: Sha256Hash },
    /// Replaces the key of the API listeners with one that a majority of the voters has stored, and revokes all API
    /// tokens. Needs state machine version 10.
    RotateApiKey { fingerprint: Sha256Hash },
    /// Needs state machine version 10.
    Change(ValueCommand),
}

/// A command for the staged or the previous value of a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum ValueCommand {
    /// Stores a value that no VM receives yet.
    Stage { id: SecretId, ciphertext: String, key: Sha256Hash },
    /// Rolls the staged values of one tenant's secrets out together.
    Apply { ids: BTreeSet<SecretId> },
    /// Removes the staged value.
    Discard { id: SecretId },
    /// Rolls the previous value out.
    Rollback {
        id: SecretId,
        /// Also if that undoes a rollback. Needs state machine version 13.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        confirm: bool,
    },
    /// Stores a generated value, unless the secret exists. Needs state machine version 12. From 13, `AfterData` makes an existing
    /// secret irreplaceable.
    Create { id: SecretId, ciphertext: String, key: Sha256Hash, generated: Generated },
}
