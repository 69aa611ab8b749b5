//! Access control: users, their roles in tenants, the limits of each tenant, and API tokens.
//!
//! An admin declares the [`Policy`] in the flake output `blixard.cluster`. It is part of the replicated state, so
//! `apply` decides races between deployments and policy changes. Out of scope: authentication and rate limiting, which
//! the server does. See docs/manual/teams.md.

mod allow;
mod grants;
mod nodes;
mod number;
mod policy;
mod quota;
mod user_name;

use std::collections::BTreeMap;

use blixard_types::Sha256Hash;
use serde::{Deserialize, Serialize};

pub use allow::{Allow, HostResource};
pub use grants::{Grants, TenantRole};
pub use nodes::NodePolicy;
pub use policy::{POLICY_MAX_BYTES, Policy, PolicyError, RateLimit, Tenant, User};
pub use quota::{Quota, QuotaResource, TenantUse};
pub use user_name::{UserName, UserNameError};

use crate::time::UnixMillis;

const DAY_MS: u64 = 86_400_000;

/// Maximum number of stored API tokens.
pub const API_TOKENS_MAX: usize = 1000;
/// Maximum lifetime of an API token: five years of 365.25 days, rounded up.
pub const API_TOKEN_TTL_MAX_MS: u64 = 1827 * DAY_MS;
/// How long an expired API token stays in the state, so that its holder gets a specific error.
pub const API_TOKEN_REMEMBERED_MS: u64 = 30 * DAY_MS;
/// Maximum length of an API token's note.
pub const API_TOKEN_NOTE_MAX_BYTES: usize = 200;

/// The policy and the API tokens of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Access {
    /// `None` until the first policy is applied. Until then, every local user and node is an admin.
    pub policy: Option<Policy>,
    /// The API tokens, by the hash of their secret. The user of each token exists.
    pub tokens: BTreeMap<Sha256Hash, ApiToken>,
}

impl Access {
    pub(crate) fn is_default(&self) -> bool {
        self.policy.is_none() && self.tokens.is_empty()
    }
}

/// An API token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ApiToken {
    pub user: UserName,
    pub created: UnixMillis,
    /// The first moment at which the token is invalid.
    pub expires: UnixMillis,
    pub note: String,
}

/// A token's ID: the first 48 bits of its hash, in hex. They are enough to distinguish the tokens that a cluster stores.
#[must_use]
pub fn token_id(hash: Sha256Hash) -> String {
    let bits = hash.0.iter().take(6).fold(0_u64, |bits, &byte| (bits << 8) | u64::from(byte));
    format!("{bits:012x}")
}

#[cfg(test)]
mod tests;
