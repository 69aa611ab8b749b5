//! The commands for the policy and for API tokens. They require state machine version 7, and never contain a token's
//! secret.

use blixard_model::Sha256Hash;
use serde::{Deserialize, Serialize};

use super::state::{Policy, UserName};

/// A change of the policy or of an API token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub enum AccessCommand {
    /// Replaces the policy, and revokes the tokens of the users that it lacks. Needs an admin.
    ApplyPolicy { policy: Box<Policy> },
    /// Stores the hash of a new API token. Needs an admin.
    CreateToken { hash: Sha256Hash, user: UserName, ttl_ms: u64, note: String },
    /// Removes an API token. Needs an admin, or the token's user.
    RevokeToken { hash: Sha256Hash },
    /// Extends a valid API token to `ttl_ms` from now, or to the policy's limit if that is earlier. Needs an admin, or the
    /// token's user. Requires state machine version 10.
    RenewToken { hash: Sha256Hash, ttl_ms: u64 },
    /// Records that an API token was just used. Requires state machine version 10.
    RecordTokenUse { hash: Sha256Hash },
}
