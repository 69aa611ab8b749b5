//! The plain data that all layers share: IDs, names, closure references, and a VM's definition.
//!
//! This crate uses no I/O, async, time or randomness.

mod address;
pub mod alike;
pub mod certificate;
mod chain;
mod closure;
pub mod codec;
pub mod definition;
mod domain;
mod failure;
mod feature;
pub mod flake_files;
mod hash;
mod host_settings;
mod ids;
pub mod lease_watchdog;
pub mod legacy;
mod name;
pub mod network;
mod nix;
pub mod path_set;
pub mod rollout_wait;
mod secret;
pub mod settings;
mod start_orders;
mod store_path;
pub mod stored;
mod subnet;
pub mod text;
pub mod time;
pub mod unit;
mod version;

pub use address::{AddressError, NodeAddress};
pub use chain::chain;
pub use closure::{ClosureRef, Manifest, ManifestError, PathRecord};
pub use definition::{Backing, Definition, SpecError};
pub use domain::{Domain, DomainError};
pub use failure::{FailureCause, FailureReason};
pub use feature::Feature;
pub use hash::{HashError, Sha256Hash};
pub use host_settings::HostSettings;
pub use ids::{
    CertificateSerial, ClusterId, DaemonId, DeploymentId, Epoch, GenerationNumber, IdError, Incarnation,
    LogPosition, NodeId, OperationId, RequestId, Revision, UploadId,
};
pub use name::{
    DEFAULT_TENANT, GitopsName, NAME_MAX, NAME_RULE, NameError, NodeName, ReceiverName, RepositoryName,
    SnapshotName, TenantName, VmId, VmName, VolumeId, VolumeName,
};
pub use nix::{derivation_name, nix_string};
pub use secret::{
    HOST_KEY_CREDENTIAL, SECRET_MAX_BYTES, SECRET_NAME_RULE, SECRETS_PER_VM_MAX, SecretId, SecretIdError,
    is_secret_name,
};
pub use settings::{GuardedPaths, GuardedPorts, Settings};
pub use start_orders::{StartOrders, SwitchOrder};
pub use store_path::{STORE_DIR, StorePath, StorePathError};
pub use stored::{Specs, StoredDefinition};
pub use subnet::{Subnet, SubnetError};
pub use version::{StateMachineVersion, UPGRADE_STEPS};
