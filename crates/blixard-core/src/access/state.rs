//! Access control: users, their roles in tenants, the limits of each tenant, and API tokens.
//!
//! An admin declares the [`Policy`] in the flake output `blixard.cluster`. It is part of the replicated state, so
//! `apply` decides races between deployments and policy changes. Out of scope: authentication and rate limiting, which
//! the server does. See docs/manual/teams.md.

mod allow;
mod grants;
mod nodes;
pub(crate) mod number;
mod policy;
mod quota;
mod user_name;

use std::collections::BTreeMap;
use std::fmt;

use blixard_model::{NodeId, Sha256Hash};
use serde::{Deserialize, Serialize};

use crate::model::ClusterState;
use crate::time::UnixMillis;

pub use allow::{Allow, HostResource};
pub use grants::{Grants, TenantRole};
pub use nodes::NodePolicy;
pub use policy::{POLICY_MAX_BYTES, Policy, PolicyError, RateLimit, Tenant, User};
pub use quota::{Quota, QuotaResource, TenantUse};
pub use user_name::{UserName, UserNameError};

const DAY_MS: u64 = 86_400_000;

/// Maximum number of stored API tokens.
pub const API_TOKENS_MAX: usize = 1000;
/// Maximum lifetime of an API token: five years of 365.25 days, rounded up.
pub const API_TOKEN_TTL_MAX_MS: u64 = 1827 * DAY_MS;
/// How long an expired API token stays in the state, so that its holder gets a specific error.
pub const API_TOKEN_REMEMBERED_MS: u64 = 30 * DAY_MS;
/// A token's use is recorded only if the recorded one is at least this old, so that calls do not fill the Raft log.
pub const API_TOKEN_USE_INTERVAL_MS: u64 = 600_000;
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
    /// The latest expiry that a renewal can give a token. `None` if the policy allows no renewal for its user.
    pub fn renewable_until(&self, token: &ApiToken) -> Option<UnixMillis> {
        let policy = self.policy.as_ref()?;
        let user_limit_ms = policy.users.get(&token.user).and_then(|user| user.token_renewal_limit_ms);
        let limit_ms = user_limit_ms.or(policy.token_renewal_limit_ms).filter(|limit_ms| *limit_ms > 0)?;
        Some(UnixMillis(token.created.0.saturating_add(limit_ms)))
    }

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
    /// Up to [`API_TOKEN_USE_INTERVAL_MS`] before the real last use. Set only from state machine version 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_used: Option<UnixMillis>,
}

impl ApiToken {
    /// Whether a use at this time should be recorded.
    pub fn is_use_due(&self, now: UnixMillis) -> bool {
        self.last_used.is_none_or(|used| !used.is_recent(now, API_TOKEN_USE_INTERVAL_MS))
    }
}

/// A token's ID: the first 48 bits of its hash, in hex. They are enough to distinguish the tokens that a cluster stores.
pub fn token_id(hash: Sha256Hash) -> String {
    let bits = hash.0.iter().take(6).fold(0_u64, |bits, &byte| (bits << 8) | u64::from(byte));
    format!("{bits:012x}")
}

/// Who requested a change. The cluster's own decisions have no principal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Principal {
    /// A user on a node, as identified by that node's kernel. A node is trusted about its own users.
    User { node: NodeId, uid: u32 },
    /// A node, as identified by its certificate.
    Node { node: NodeId },
    /// A machine with a join token that is not a node yet.
    TokenHolder,
    /// A user of the policy, as identified by an API token or a login. Needs state machine version 7.
    Named { user: UserName },
}

impl Principal {
    /// The node that the request came from.
    pub const fn node(self) -> Option<NodeId> {
        match self {
            Self::User { node, .. } | Self::Node { node } => Some(node),
            Self::TokenHolder | Self::Named { .. } => None,
        }
    }

    /// Describes the caller for users, with the node's current name.
    pub fn named(self, state: &ClusterState) -> String {
        match self {
            Self::User { node, uid: 0 } => format!("root on {}", state.name_of(node)),
            Self::User { node, uid } => format!("uid {uid} on {}", state.name_of(node)),
            Self::Node { node } => state.name_of(node),
            Self::TokenHolder | Self::Named { .. } => self.to_string(),
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User { node, uid } => write!(out, "uid {uid} on node {node}"),
            Self::Node { node } => write!(out, "node {node}"),
            Self::TokenHolder => out.write_str("a machine with a token"),
            Self::Named { user } => out.write_str(user.as_str()),
        }
    }
}

#[cfg(test)]
mod tests;
