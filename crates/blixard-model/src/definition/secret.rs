//! The keys `secrets`, `generatedSecrets` and `hostKey`: credentials that come from the cluster instead of the host.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::input::{duplicate, range, rule_broken};
use super::{Definition, SpecError};
use crate::{HOST_KEY_CREDENTIAL, SECRET_NAME_RULE, SECRETS_PER_VM_MAX, is_secret_name};

/// A secret that the first deployment creates, with 32 random hexadecimal digits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct GeneratedSecret {
    /// Whether existing data works with a new value, as with a password that is set at every start. Otherwise the secret
    /// counts as an encryption key, and is not generated for data that is restored or was kept.
    #[serde(default)]
    pub replaceable: bool,
}

impl Definition {
    /// Whether the VM receives credentials from the cluster, which needs state machine version 6.
    pub fn has_secret_keys(&self) -> bool {
        self.host_key || !self.secrets.is_empty()
    }

    /// The names of the credentials that come from the cluster.
    pub fn cluster_credentials(&self) -> impl Iterator<Item = &str> {
        self.secrets.iter().map(String::as_str).chain(self.host_key.then_some(HOST_KEY_CREDENTIAL))
    }

    pub(super) fn check_secrets(&self) -> Result<(), SpecError> {
        range("secrets", self.secrets.len() as u64, 0..=SECRETS_PER_VM_MAX as u64)?;
        if let Some((at, name)) = self.secrets.iter().enumerate().find(|(_, name)| !is_secret_name(name)) {
            return rule_broken(format!("secrets[{at}]"), name, SECRET_NAME_RULE);
        }
        let mut seen: BTreeSet<&str> = self.credentials.keys().map(String::as_str).collect();
        let repeated = self.cluster_credentials().find(|name| !seen.insert(*name));
        repeated.map_or(Ok(()), |name| duplicate("secrets".to_owned(), &name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_secrets(names: &[&str]) -> Definition {
        Definition {
            secrets: names.iter().map(|&name| name.to_owned()).collect(),
            ..Definition::minimal(1, 64)
        }
    }

    #[test]
    fn invalid_secret_name_names_its_key() {
        assert_eq!(with_secrets(&["key", "../key"]).validate().unwrap_err().key, "secrets[1]");
    }

    #[test]
    fn credential_names_are_unique() {
        let credentials = [("key".to_owned(), "web/key".to_owned())].into();
        for spec in [
            with_secrets(&["key", "key"]),
            Definition { credentials, ..with_secrets(&["key"]) },
            Definition { host_key: true, ..with_secrets(&[HOST_KEY_CREDENTIAL]) },
        ] {
            assert!(spec.validate().unwrap_err().to_string().ends_with("is used twice"));
        }
    }
}
