//! Encodes the commands for secrets.

use blixard_core::model::command::SecretCommand;
use blixard_model::{SecretId, Sha256Hash};

use super::too_new;
use crate::v1::envelope;
use crate::{ConvertError, hash_bytes};

pub(super) fn secret_to(command: &SecretCommand) -> Result<envelope::Command, ConvertError> {
    use envelope::Command as To;
    let key = |fingerprint: &Sha256Hash| envelope::AdoptClusterKey { fingerprint: hash_bytes(*fingerprint) };
    let encrypted = |id: &SecretId, ciphertext: &str, key: &Sha256Hash| envelope::EncryptedSecret {
        secret: id.to_string(),
        ciphertext: ciphertext.to_owned(),
        key: hash_bytes(*key),
    };
    Ok(match command {
        SecretCommand::Change(command) => To::SecretValue(crate::encode_json("secret_value", command)?),
        SecretCommand::AdoptKey { fingerprint } => To::AdoptClusterKey(key(fingerprint)),
        SecretCommand::Set { id, ciphertext } => {
            To::SetSecret(envelope::SetSecret { secret: id.to_string(), ciphertext: ciphertext.clone() })
        }
        SecretCommand::Delete { id } => To::DeleteSecret(envelope::DeleteSecret { secret: id.to_string() }),
        SecretCommand::SetWithKey { id, ciphertext, key } => {
            To::SetSecretWithKey(encrypted(id, ciphertext, key))
        }
        SecretCommand::RotateKey { fingerprint } => To::RotateClusterKey(key(fingerprint)),
        SecretCommand::Reencrypt { id, ciphertext, key } => {
            To::ReencryptSecret(encrypted(id, ciphertext, key))
        }
        SecretCommand::RotateApiKey { fingerprint } => To::RotateApiKey(key(fingerprint)),
        _ => return Err(too_new()),
    })
}

/// One command of each kind, for the tests of the log's encoding.
#[cfg(test)]
pub(super) fn examples() -> [SecretCommand; 12] {
    use blixard_core::model::command::ValueCommand;
    let (id, key) = (|| "shop/key".parse().unwrap(), Sha256Hash([3; 32]));
    [
        SecretCommand::AdoptKey { fingerprint: key },
        SecretCommand::Set { id: id(), ciphertext: "AAAA".to_owned() },
        SecretCommand::Delete { id: id() },
        SecretCommand::SetWithKey { id: id(), ciphertext: "AAAA".to_owned(), key },
        SecretCommand::RotateKey { fingerprint: key },
        SecretCommand::Reencrypt { id: id(), ciphertext: "AAAA".to_owned(), key },
        SecretCommand::RotateApiKey { fingerprint: key },
        SecretCommand::Change(ValueCommand::Stage { id: id(), ciphertext: "AAAA".to_owned(), key }),
        SecretCommand::Change(ValueCommand::Apply { ids: [id()].into() }),
        SecretCommand::Change(ValueCommand::Discard { id: id() }),
        SecretCommand::Change(ValueCommand::Rollback { id: id(), confirm: false }),
        SecretCommand::Change(ValueCommand::Create {
            id: id(),
            ciphertext: "AAAA".to_owned(),
            key,
            generated: blixard_core::model::Generated::BeforeData,
        }),
    ]
}
