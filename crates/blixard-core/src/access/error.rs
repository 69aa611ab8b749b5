//! Why a command that the policy forbids, or a command for an API token, is rejected.

use blixard_model::{TenantName, VmId};
use serde::{Deserialize, Serialize};

use super::state::{API_TOKEN_NOTE_MAX_BYTES, API_TOKENS_MAX, HostResource, QuotaResource, UserName};
use crate::model::Principal;

/// Why the state machine rejects a command because of the policy, or a command for an API token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "access")]
pub enum AccessRejection {
    #[error("the policy and API tokens need state machine version 7")]
    Unsupported,
    #[error("{by} is not an admin")]
    NotAdmin { by: Principal },
    #[error("{by} does not have the role deployer in tenant {tenant}")]
    NotDeployer { by: Principal, tenant: TenantName },
    #[error(
        "tenant {tenant} would use {}, and its quota is {}",
        .resource.describe(*.wanted),
        .resource.amount(*.quota)
    )]
    QuotaExceeded { tenant: TenantName, resource: QuotaResource, wanted: u64, quota: u64 },
    #[error("VM {vm} cannot use {resource}: the policy does not allow it for tenant {}", .vm.tenant())]
    NotAllowed { vm: VmId, resource: HostResource },
    #[error("user {user} does not exist")]
    UnknownUser { user: UserName },
    #[error("the API token does not exist")]
    UnknownToken,
    #[error("this API token already exists")]
    TokenKnown,
    #[error("the lifetime of an API token (--expires) must be more than 0 and at most 5 years")]
    TokenLifetime { ttl_ms: u64 },
    #[error("the note of an API token must be one line of at most {API_TOKEN_NOTE_MAX_BYTES} bytes")]
    TokenNote,
    #[error("the limit of {API_TOKENS_MAX} API tokens is reached")]
    TooManyTokens,
    #[error("the API token has expired, and cannot be renewed")]
    TokenExpired { user: UserName },
    #[error("the policy does not allow renewing the API tokens of user {user}")]
    RenewalOff { user: UserName },
    #[error("the API token cannot be renewed further: its lifetime has reached the limit for user {user}")]
    RenewalLimit { user: UserName },
}
