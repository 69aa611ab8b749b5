//! Types that all layers share: IDs, names, closure references and unit names.
//!
//! This crate has plain data, its validation and its canonical text form. It uses no I/O, async, time or randomness.

#![warn(missing_docs)]

mod address;
mod chain;
mod closure;
mod domain;
pub mod flake_files;
mod hash;
mod ids;
pub mod lease_watchdog;
mod name;
pub mod network;
mod nix;
mod secret;
mod store_path;
mod subnet;
pub mod text;
pub mod unit;

pub use address::{AddressError, NodeAddress};
pub use chain::chain;
pub use closure::{ClosureRef, Manifest, ManifestError, PathRecord};
pub use domain::{Domain, DomainError};
pub use hash::{HashError, Sha256Hash};
pub use ids::{
    CertificateSerial, ClusterId, DaemonId, DeploymentId, Epoch, GenerationNumber, IdError, Incarnation,
};
pub use ids::{LogPosition, NodeId, OperationId, RequestId, Revision, UploadId};
pub use name::{
    DEFAULT_TENANT, GitopsName, NAME_MAX, NAME_RULE, NameError, NodeName, ReceiverName, RepositoryName,
    SnapshotName, TenantName, VmId, VmName, VolumeId, VolumeName,
};
pub use nix::{derivation_name, nix_string};
pub use secret::{
    HOST_KEY_CREDENTIAL, SECRET_MAX_BYTES, SECRET_NAME_RULE, SECRETS_PER_VM_MAX, SecretId, SecretIdError,
    is_secret_name,
};
pub use store_path::{STORE_DIR, StorePath, StorePathError};
pub use subnet::{Subnet, SubnetError};
