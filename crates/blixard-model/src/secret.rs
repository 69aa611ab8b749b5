//! The names of cluster secrets, and the limits on secrets.

use std::fmt;
use std::str::FromStr;

use crate::text::serde_as_text;
use crate::{NameError, TenantName};

/// Maximum size of a secret's value in bytes.
pub const SECRET_MAX_BYTES: usize = 64 << 10;
/// Maximum number of secrets in one VM's spec. Their values fit into one gRPC message.
pub const SECRETS_PER_VM_MAX: usize = 32;
/// The credential that carries a VM's private SSH host key.
pub const HOST_KEY_CREDENTIAL: &str = "blixard.ssh_host_key";

/// The rule that [`is_secret_name`] checks.
pub const SECRET_NAME_RULE: &str =
    "a secret's name has 1 to 128 letters, digits, `-`, `_` or `.`, and starts with a letter or digit";

/// A secret of a tenant, written `tenant/name`, or `name` in the tenant `default`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SecretId {
    tenant: TenantName,
    name: String,
}

/// Why a string does not name a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SecretIdError {
    /// The part before `/` is not a tenant name.
    #[error(transparent)]
    Tenant(#[from] NameError),
    /// The secret's own name is invalid.
    #[error("{SECRET_NAME_RULE}")]
    Name,
}

/// Whether a secret may have this name.
pub fn is_secret_name(text: &str) -> bool {
    text.len() <= 128
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

impl SecretId {
    /// The secret `name` of `tenant`.
    ///
    /// # Errors
    /// Fails if the name is invalid.
    pub fn new(tenant: TenantName, name: &str) -> Result<Self, SecretIdError> {
        if is_secret_name(name) {
            Ok(Self { tenant, name: name.to_owned() })
        } else {
            Err(SecretIdError::Name)
        }
    }

    /// The tenant whose VMs may use the secret.
    pub fn tenant(&self) -> &TenantName {
        &self.tenant
    }

    /// The name within the tenant, which is also the name of the credential in the guest.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl fmt::Display for SecretId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.tenant, self.name)
    }
}

impl FromStr for SecretId {
    type Err = SecretIdError;

    fn from_str(text: &str) -> Result<Self, SecretIdError> {
        match text.split_once('/') {
            None => Self::new(TenantName::default(), text),
            Some((tenant, name)) => Self::new(tenant.parse()?, name),
        }
    }
}

serde_as_text!(SecretId);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_defaults_to_default() {
        assert_eq!("db_key.1".parse::<SecretId>().unwrap().to_string(), "default/db_key.1");
        assert_eq!("shop/key".parse::<SecretId>().unwrap().tenant().as_str(), "shop");
    }

    #[test]
    fn name_cannot_be_a_path() {
        for text in ["", "shop/", "/key", "shop/a/b", "shop/..", ".key", "a b", "a:b", &"a".repeat(129)] {
            assert!(text.parse::<SecretId>().is_err(), "{text}");
        }
    }
}
