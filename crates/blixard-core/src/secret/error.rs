//! Why a command for a secret or a key is rejected.

use blixard_model::{NodeName, SecretId, VmId};
use serde::{Deserialize, Serialize};

use crate::model::{SECRETS_MAX, SECRETS_MAX_BYTES};

/// Why the state machine rejects a command that affects a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "secret")]
pub enum SecretRejection {
    #[error("secrets need state machine version 6")]
    Unsupported,
    #[error("the cluster has no key for secrets yet")]
    NoKey,
    #[error("secret {id} does not exist")]
    Unknown { id: SecretId },
    #[error("VM {vm} needs the secret {id}, which does not exist")]
    Missing { vm: VmId, id: SecretId },
    #[error(
        "secret {id} is not generated, because VM {vm} has data or backups that may need its earlier value"
    )]
    EarlierData { vm: VmId, id: SecretId },
    #[error(
        "VM {vm} uses the generated secret {id}, but the data to restore was not written with that value"
    )]
    NewerThanData { vm: VmId, id: SecretId },
    #[error("secret {id} is used by VM {vm}")]
    InUse { id: SecretId, vm: VmId },
    #[error("secret {id} is the URL of a receiver, or the credential of a Git repository")]
    InPolicy { id: SecretId },
    #[error(
        "cannot store secret {id}: a cluster holds at most {SECRETS_MAX} secrets, and {} MiB of them after encryption",
        SECRETS_MAX_BYTES >> 20
    )]
    Full { id: SecretId },
    #[error("secret {id} has no staged value")]
    NotStaged { id: SecretId },
    #[error("secret {id} has no previous value")]
    NoPrevious { id: SecretId },
    #[error("secret {id} was already rolled back, and another rollback would undo that")]
    AlreadyRolledBack { id: SecretId },
    #[error("the secrets {first} and {other} belong to different tenants")]
    SeveralTenants { first: SecretId, other: SecretId },
    #[error("rotating a key needs state machine version 10")]
    RotationUnsupported,
    #[error("the cluster key was rotated while secret {id} was being stored")]
    KeyChanged { id: SecretId },
    #[error("server {name} is being removed, and would receive the new key")]
    ServerLeaving { name: NodeName },
    #[error(
        "a former server has the key of the certificate authority, and could use it to fetch the new key"
    )]
    AuthorityExposed,
    #[error("the certificate authority is being rotated, and its old key could still fetch the new key")]
    AuthorityRotating,
}
