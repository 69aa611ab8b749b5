//! Checks that a deployment's secrets exist, and creates those that its flake asks to be generated.

use std::borrow::Cow;
use std::collections::BTreeMap;

use blixard_core::deploy::generated_secrets::{self, NewSecrets};
use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::model::command::{Command, SecretCommand, ValueCommand};
use blixard_core::model::rejection::{Rejection, SecretRejection};
use blixard_core::model::{ClusterState, KeyPurpose, Secret};
use blixard_core::time::UnixMillis;
use blixard_model::{SecretId, chain};

use super::{DeployError, Flake, Resolved};

pub(super) fn check(state: &ClusterState, vms: &[ValidatedVm]) -> Result<(), DeployError> {
    let generated = generated_secrets::missing(state, vms);
    let mut missing = BTreeMap::new();
    for ValidatedVm { vm, spec, .. } in vms {
        let ids = spec.secrets.iter().filter_map(|name| SecretId::new(vm.tenant().clone(), name).ok());
        for id in ids.filter(|id| !state.secrets.values.contains_key(id) && !generated.contains_key(id)) {
            missing.entry(id).or_insert(vm);
        }
    }
    let mut missing = missing.into_iter().map(|(id, vm)| SecretRejection::Missing { vm: vm.clone(), id });
    if missing.len() > 1 {
        return Err(DeployError::MissingSecrets(missing.collect()));
    }
    missing.next().map_or(Ok(()), |only| Err(Rejection::from(only).into()))
}

impl Flake {
    /// The state in which the commit would happen, with empty values for the generated secrets.
    pub(crate) fn with_new_secrets<'a>(&self, state: &'a ClusterState) -> Cow<'a, ClusterState> {
        let mut projected = Cow::Borrowed(state);
        for id in self.new_secrets.keys() {
            projected.to_mut().secrets.values.entry(id.clone()).or_insert(Secret {
                ciphertext: String::new(),
                earlier_key: None,
                version: 1,
                at: UnixMillis(0),
                by: None,
                generated: None,
                origin: None,
                is_restored: false,
            });
        }
        projected
    }
}

impl Resolved {
    /// A secret that another deployment has created meanwhile keeps its value.
    pub(super) async fn create_secrets(&self, secrets: &NewSecrets) -> Result<(), DeployError> {
        for (id, &generated) in secrets {
            let key = self.server.key_for(KeyPurpose::Secrets).await.map_err(DeployError::ClusterKey)?;
            let value = format!("{:032x}", u128::from_be_bytes(self.server.entropy.id()));
            let ciphertext =
                key.encrypt(id, value.as_bytes()).map_err(|error| DeployError::Internal(chain(&error)))?;
            let command =
                ValueCommand::Create { id: id.clone(), ciphertext, key: key.fingerprint(), generated };
            let command = Command::Secret(SecretCommand::Change(command));
            self.server.proposer().by(self.order.by).submit(command).await?;
        }
        Ok(())
    }
}
