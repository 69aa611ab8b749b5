//! Checks that a VM's secrets exist, and that a new key would stay secret.

use blixard_model::{Definition, SecretId, VmId};

use crate::data::state::BackupPolicy;
use crate::model::rejection::{DataRejection, Rejection, SecretRejection};
use crate::model::{ClusterState, Departure, Feature, Role};

impl ClusterState {
    pub(crate) fn check_rotation_supported(&self) -> Result<(), SecretRejection> {
        if !self.has(Feature::KeyRotation) {
            return Err(SecretRejection::RotationUnsupported);
        }
        Ok(())
    }

    /// Checks that a new key would be known only to the servers that stay.
    /// Fails if a leaving or former server could obtain it.
    pub fn check_key_rotation(&self) -> Result<(), Rejection> {
        self.check_rotation_supported()?;
        let mut servers = self.nodes.values().filter(|node| node.roles.contains(&Role::Server));
        if let Some(server) = servers.find(|node| node.departure == Departure::Requested) {
            return Err(SecretRejection::ServerLeaving { name: server.name.clone() }.into());
        }
        if self.registry.rotation.is_some() {
            return Err(SecretRejection::AuthorityRotating.into());
        }
        if self.registry.authority_exposed {
            return Err(SecretRejection::AuthorityExposed.into());
        }
        Ok(())
    }

    /// Checks that no host receives the secrets of the cluster's own repository.
    pub(crate) fn check_backup_policy(&self, policy: &BackupPolicy) -> Result<(), DataRejection> {
        let Some((tenant, repository)) = policy.cluster_repository() else { return Ok(()) };
        let used =
            repository.secrets(&tenant).find_map(|secret| Some((self.secret_users(&secret).pop()?, secret)));
        used.map_or(Ok(()), |(vm, secret)| Err(DataRejection::ClusterSecret { secret, vm }))
    }

    pub(crate) fn check_not_for_automation(&self, id: &SecretId) -> Result<(), SecretRejection> {
        let urls = self.receivers.values().flat_map(|receiver| receiver.policy.secrets());
        let mut used =
            urls.chain(self.gitops.values().filter_map(|tracker| tracker.policy.credential_secret.as_ref()));
        if self.has(Feature::Problems) && used.any(|secret| secret == id) {
            return Err(SecretRejection::InPolicy { id: id.clone() });
        }
        Ok(())
    }

    /// Without its password, a repository's backups are lost.
    pub(crate) fn check_not_for_backups(&self, id: &SecretId) -> Result<(), DataRejection> {
        let mut repositories = self.data.policy.all();
        let is_used =
            repositories.any(|(_, tenant, repository)| repository.secrets(&tenant).any(|used| used == *id));
        if is_used { Err(DataRejection::RepositorySecret { secret: id.clone() }) } else { Ok(()) }
    }

    /// Whether the policy names the secret. Its value is then known outside the cluster, and cannot be generated.
    pub fn is_secret_of_policy(&self, id: &SecretId) -> bool {
        self.check_not_for_backups(id).is_err()
            || self.check_not_for_automation(id).is_err()
            || self.check_not_for_certificates(id).is_err()
    }

    /// Checks that the secrets in a VM's spec exist.
    /// Names the first missing secret.
    pub fn check_secrets(&self, vm: &VmId, spec: &Definition) -> Result<(), Rejection> {
        let mut ids = spec.secrets.iter().filter_map(|name| SecretId::new(vm.tenant().clone(), name).ok());
        if let Some(secret) = ids.clone().find(|id| self.data.policy.is_own_secret(id)) {
            return Err(DataRejection::ClusterSecret { secret, vm: vm.clone() }.into());
        }
        match ids.find(|id| !self.secrets.values.contains_key(id)) {
            Some(id) => Err(SecretRejection::Missing { vm: vm.clone(), id }.into()),
            None => Ok(()),
        }
    }
}
