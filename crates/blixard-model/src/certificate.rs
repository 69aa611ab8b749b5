//! An issued certificate of the ingress, as the replicated state stores it.

use serde::{Deserialize, Serialize};

use crate::time::UnixMillis;
use crate::{SecretId, Sha256Hash};

/// The largest chain that is stored.
pub const CHAIN_MAX_BYTES: usize = 16 << 10;

/// A certificate that the proxies can present.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Issued {
    /// The hash of the chain.
    pub id: Sha256Hash,
    pub not_before: UnixMillis,
    pub not_after: UnixMillis,
    pub origin: Origin,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum Origin {
    /// The private key is not stored. A server derives it from the cluster key `key`, the name and `nonce`.
    Acme { server: String, chain: String, key: Sha256Hash, nonce: Sha256Hash },
    /// This version of the secret has the chain and the key.
    Secret { id: SecretId, version: u64 },
}

impl Issued {
    /// Two thirds of the lifetime.
    pub fn renewal_time(&self) -> UnixMillis {
        UnixMillis(self.not_before.0.saturating_add(self.not_after.since(self.not_before) / 3 * 2))
    }
}
