//! User-chosen names of tenants, VMs, nodes and volumes.
//!
//! A name is a lower-case DNS label, because it becomes a host name and a part of unit names and paths. So it cannot
//! contain anything that a shell, systemd or a file system treats specially. Copies of a name share its text.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::text::serde_as_text;
use crate::unit::{RunUnitName, UNIT_NAME_MAX};

/// Maximum length of a name in bytes: a DNS label (RFC 1035 §2.3.4).
pub const NAME_MAX: usize = 63;

/// The rule for names, which every error about a name states.
pub const NAME_RULE: &str =
    "must be lower-case letters, digits and `-`, beginning and ending with a letter or digit";

/// Why a string is not a valid name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name is empty.
    #[error("the {what} is empty; it {NAME_RULE}")]
    Empty {
        /// The kind of name that is invalid, for the error message.
        what: &'static str,
    },
    /// The name is longer than [`NAME_MAX`] bytes.
    #[error("the {what} has {length} bytes, at most {NAME_MAX} are allowed; it {NAME_RULE}")]
    TooLong {
        /// The kind of name that is invalid, for the error message.
        what: &'static str,
        /// The length of the rejected name, in bytes.
        length: usize,
    },
    /// The name has a character outside `a-z`, `0-9` and `-`, or a `-` at either end.
    #[error("the {what} {text:?} {NAME_RULE}")]
    Character {
        /// The kind of name that is invalid, for the error message.
        what: &'static str,
        /// The rejected input.
        text: String,
    },
    /// The tenant name and the VM name are valid, but the systemd unit name built from them is too long.
    #[error(
        "the names {tenant}/{name} are too long together: a systemd unit name is limited to \
         {UNIT_NAME_MAX} bytes, and each `-` takes four"
    )]
    UnitTooLong {
        /// The name of the VM's tenant.
        tenant: String,
        /// The VM's name.
        name: String,
    },
    /// The VM name contains more than one `/`.
    #[error("{text:?} is not a valid VM name: expected `name` or `tenant/name`; each name {NAME_RULE}")]
    Shape {
        /// The rejected input.
        text: String,
    },
    /// The volume ID lacks the `:` between the VM and the volume name.
    #[error("{text:?} is not a volume: expected `vm:volume` or `tenant/vm:volume`; each name {NAME_RULE}")]
    VolumeShape {
        /// The rejected input.
        text: String,
    },
}

fn check(what: &'static str, text: &str) -> Result<(), NameError> {
    if text.is_empty() {
        return Err(NameError::Empty { what });
    }
    if text.len() > NAME_MAX {
        return Err(NameError::TooLong { what, length: text.len() });
    }
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if !text.bytes().all(allowed) || text.starts_with('-') || text.ends_with('-') {
        return Err(NameError::Character { what, text: text.to_owned() });
    }
    Ok(())
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, schemars::JsonSchema)]
        #[schemars(transparent)]
        pub struct $name(
            #[schemars(length(min = 1, max = 63), regex(pattern = r"^[a-z0-9]([a-z0-9-]*[a-z0-9])?$"))]
            Arc<str>,
        );

        impl $name {
            /// The name as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                check($what, text)?;
                Ok(Self(text.into()))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str(&self.0)
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
                out.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
                String::deserialize(input)?.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

name!(
    /// The name of a tenant, which is a namespace of VMs.
    TenantName,
    "tenant name"
);
name!(
    /// The name of a VM within its tenant.
    VmName,
    "VM name"
);
name!(
    /// The name of a node.
    NodeName,
    "node name"
);

impl NodeName {
    /// Whether the name is all digits, and so could be mistaken for a node ID. New nodes should not use such a name,
    /// but older clusters may have some.
    pub fn is_number(&self) -> bool {
        self.0.bytes().all(|byte| byte.is_ascii_digit())
    }
}

name!(
    /// The name of a volume within its VM.
    VolumeName,
    "volume name"
);

name!(
    /// The name of a snapshot within its VM.
    SnapshotName,
    "snapshot name"
);
name!(
    /// The name of a backup repository within its tenant.
    RepositoryName,
    "repository name"
);

name!(
    /// The name of a Git repository that the cluster deploys from.
    GitopsName,
    "repository name"
);
name!(
    /// The name of a receiver of notifications.
    ReceiverName,
    "receiver name"
);

/// The tenant of a VM that specifies none.
pub const DEFAULT_TENANT: &str = "default";

impl Default for TenantName {
    fn default() -> Self {
        Self(DEFAULT_TENANT.into())
    }
}

/// The ID of a VM: `tenant/name`, or `name` in the default tenant.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VmId {
    tenant: TenantName,
    name: VmName,
}

impl VmId {
    /// Joins a tenant and a name.
    ///
    /// # Errors
    /// Fails if the VM's unit names would be longer than systemd allows.
    pub fn new(tenant: TenantName, name: VmName) -> Result<Self, NameError> {
        let id = Self { tenant, name };
        if RunUnitName::length_of(&id) > UNIT_NAME_MAX {
            let (tenant, name) = (id.tenant.to_string(), id.name.to_string());
            return Err(NameError::UnitTooLong { tenant, name });
        }
        Ok(id)
    }

    /// The tenant (namespace) that the VM belongs to.
    pub fn tenant(&self) -> &TenantName {
        &self.tenant
    }

    /// The VM's name within its tenant.
    pub fn name(&self) -> &VmName {
        &self.name
    }

    /// The ID of a replica of this group: `tenant/name-INDEX`.
    ///
    /// # Errors
    /// Fails if the suffix makes the name too long.
    pub fn replica(&self, index: u32) -> Result<Self, NameError> {
        Self::new(self.tenant.clone(), format!("{}-{index}", self.name).parse()?)
    }
}

impl fmt::Display for VmId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.tenant, self.name)
    }
}

impl FromStr for VmId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let (tenant, name) = match text.split_once('/') {
            None => (TenantName::default(), text),
            Some((_, name)) if name.contains('/') => {
                return Err(NameError::Shape { text: text.to_owned() });
            }
            Some((tenant, name)) => (tenant.parse()?, name),
        };
        Self::new(tenant, name.parse()?)
    }
}

serde_as_text!(VmId);

/// The ID of a volume: `vm:volume`, with the VM as in [`VmId`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VolumeId {
    /// The VM that the volume belongs to.
    pub vm: VmId,
    /// The volume's name within the VM.
    pub name: VolumeName,
}

impl fmt::Display for VolumeId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.vm, self.name)
    }
}

impl FromStr for VolumeId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let parts = text.split_once(':');
        let (vm, name) = parts.ok_or_else(|| NameError::VolumeShape { text: text.to_owned() })?;
        Ok(Self { vm: vm.parse()?, name: name.parse()? })
    }
}

serde_as_text!(VolumeId);

impl VmName {
    /// The VM name of a microvm.nix guest. Configurations often have names such as `web-x86_64`, which are not valid host
    /// names. `vmName` in `from-microvm.nix` does the same.
    ///
    /// # Errors
    /// Fails if the name is still invalid. The error quotes `attribute`.
    pub fn of_configuration(attribute: &str) -> Result<Self, NameError> {
        attribute.to_ascii_lowercase().replace('_', "-").parse().or_else(|_| attribute.parse())
    }
}

#[cfg(test)]
mod tests;
