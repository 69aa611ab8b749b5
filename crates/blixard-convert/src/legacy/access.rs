//! Encodes the commands for the policy and for API tokens.

use blixard_core::model::command::AccessCommand;

use super::too_new;
use crate::v1::envelope;
use crate::{ConvertError, hash_bytes};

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

/// One command of each kind, for the tests of the log's encoding.
#[cfg(test)]
pub(super) fn examples() -> [AccessCommand; 5] {
    use blixard_core::access::state::{Policy, UserName};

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
