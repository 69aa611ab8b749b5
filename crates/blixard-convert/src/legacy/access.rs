//! Converts the commands for the policy and for API tokens.

use blixard_core::access::state::{Policy, UserName};
use blixard_core::model::command::{AccessCommand, Command};

use super::too_new;
use crate::v1::envelope;
use crate::{ConvertError, hash, hash_bytes};

pub(super) fn user_name(text: &str) -> Result<UserName, ConvertError> {
    text.parse().map_err(|error| ConvertError::of("user", &error))
}

pub(super) fn access_to(command: &AccessCommand) -> Result<envelope::Command, ConvertError> {
    use envelope::Command as To;
    Ok(match command {
        AccessCommand::ApplyPolicy { policy } => {
            To::ApplyPolicy(envelope::ApplyPolicy { policy: policy.to_json() })
        }
        AccessCommand::CreateToken { hash, user, ttl_ms, note } => {
            let (hash, user, note) = (hash_bytes(*hash), user.to_string(), note.clone());
            To::CreateApiToken(envelope::CreateApiToken { hash, user, ttl_ms: *ttl_ms, note })
        }
        AccessCommand::RevokeToken { hash } => {
            To::RevokeApiToken(envelope::RevokeApiToken { hash: hash_bytes(*hash) })
        }
        AccessCommand::RenewToken { hash, ttl_ms } => {
            To::RenewApiToken(envelope::RenewApiToken { hash: hash_bytes(*hash), ttl_ms: *ttl_ms })
        }
        AccessCommand::RecordTokenUse { hash } => To::RecordApiTokenUse(hash_bytes(*hash)),
        _ => return Err(too_new()),
    })
}

pub(super) fn apply_policy_from(apply: &envelope::ApplyPolicy) -> Result<Command, ConvertError> {
    let policy = Policy::parse(&apply.policy).map_err(|error| ConvertError::of("policy", &error))?;
    Ok(Command::Access(AccessCommand::ApplyPolicy { policy: Box::new(policy) }))
}

pub(super) fn create_token_from(create: envelope::CreateApiToken) -> Result<Command, ConvertError> {
    Ok(Command::Access(AccessCommand::CreateToken {
        hash: hash("hash", &create.hash)?,
        user: user_name(&create.user)?,
        ttl_ms: create.ttl_ms,
        note: create.note,
    }))
}

pub(super) fn revoke_token_from(revoke: &envelope::RevokeApiToken) -> Result<Command, ConvertError> {
    Ok(Command::Access(AccessCommand::RevokeToken { hash: hash("hash", &revoke.hash)? }))
}

pub(super) fn renew_token_from(renew: &envelope::RenewApiToken) -> Result<Command, ConvertError> {
    Ok(Command::Access(AccessCommand::RenewToken { hash: hash("hash", &renew.hash)?, ttl_ms: renew.ttl_ms }))
}

pub(super) fn token_use_from(token: &[u8]) -> Result<Command, ConvertError> {
    Ok(Command::Access(AccessCommand::RecordTokenUse { hash: hash("hash", token)? }))
}

/// One command of each kind, for the tests of the log's encoding.
#[cfg(test)]
pub(super) fn examples() -> [AccessCommand; 5] {
    let policy = r#"{
        "tenants": { "shop": { "quota": { "memoryMib": "4GiB" }, "allow": { "ports": [80], "lan": true } } },
        "users": { "ci": { "roles": { "shop": "deployer" }, "logins": [], "rateLimit": { "burst": 9 } } }
    }"#;
    let hash = blixard_model::Sha256Hash([3; 32]);
    [
        AccessCommand::ApplyPolicy { policy: Box::new(Policy::parse(policy).unwrap()) },
        AccessCommand::CreateToken { hash, user: UserName::ADMIN, ttl_ms: 5, note: "laptop".to_owned() },
        AccessCommand::RevokeToken { hash },
        AccessCommand::RenewToken { hash, ttl_ms: 7 },
        AccessCommand::RecordTokenUse { hash },
    ]
}
