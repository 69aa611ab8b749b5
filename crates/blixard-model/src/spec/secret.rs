//! The spec keys `secrets` and `hostKey`: credentials that come from the cluster instead of the host.

use std::collections::BTreeSet;

use super::parse::{duplicate, range, rule_broken};
use super::{Spec, SpecError};
use blixard_types::{HOST_KEY_CREDENTIAL, SECRETS_PER_VM_MAX};
use blixard_types::{SECRET_NAME_RULE, is_secret_name};

impl Spec {
    /// Whether the VM receives credentials from the cluster, which needs state machine version 6.
    #[must_use]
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

    fn with_secrets(names: &[&str]) -> Spec {
        Spec { secrets: names.iter().map(|&name| name.to_owned()).collect(), ..Spec::minimal(1, 64) }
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
            Spec { credentials, ..with_secrets(&["key"]) },
            Spec { host_key: true, ..with_secrets(&[HOST_KEY_CREDENTIAL]) },
        ] {
            assert!(spec.validate().unwrap_err().to_string().ends_with("is used twice"));
        }
    }
}
