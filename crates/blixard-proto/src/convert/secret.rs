//! Converts the commands for secrets.

use blixard_core::state_machine::command::{Command, SecretCommand};
use blixard_types::SecretId;

use super::{ConvertError, hash, hash_bytes};
use crate::v1::envelope;

/// Parses the ID of a secret.
pub fn secret_id(text: &str) -> Result<SecretId, ConvertError> {
    text.parse().map_err(|error| ConvertError::of("secret", &error))
}

pub(super) fn secret_to(command: &SecretCommand) -> envelope::Command {
    use envelope::Command as To;
    match command {
        SecretCommand::AdoptKey { fingerprint } => {
            To::AdoptClusterKey(envelope::AdoptClusterKey { fingerprint: hash_bytes(*fingerprint) })
        }
        SecretCommand::Set { id, ciphertext } => {
            To::SetSecret(envelope::SetSecret { secret: id.to_string(), ciphertext: ciphertext.clone() })
        }
        SecretCommand::Delete { id } => To::DeleteSecret(envelope::DeleteSecret { secret: id.to_string() }),
    }
}

pub(super) fn adopt_key_from(adopt: &envelope::AdoptClusterKey) -> Result<Command, ConvertError> {
    Ok(Command::Secret(SecretCommand::AdoptKey { fingerprint: hash("fingerprint", &adopt.fingerprint)? }))
}

pub(super) fn set_secret_from(set: envelope::SetSecret) -> Result<Command, ConvertError> {
    Ok(Command::Secret(SecretCommand::Set { id: secret_id(&set.secret)?, ciphertext: set.ciphertext }))
}

pub(super) fn delete_secret_from(delete: &envelope::DeleteSecret) -> Result<Command, ConvertError> {
    Ok(Command::Secret(SecretCommand::Delete { id: secret_id(&delete.secret)? }))
}

/// One command of each kind, for the tests of the log's encoding.
#[cfg(test)]
pub(super) fn examples() -> [SecretCommand; 3] {
    [
        SecretCommand::AdoptKey { fingerprint: blixard_types::Sha256Hash([3; 32]) },
        SecretCommand::Set { id: "shop/key".parse().unwrap(), ciphertext: "AAAA".to_owned() },
        SecretCommand::Delete { id: "shop/key".parse().unwrap() },
    ]
}
