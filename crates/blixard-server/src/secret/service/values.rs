//! Stages, applies, discards and rolls back the values of secrets.

use std::collections::BTreeSet;

use blixard_api::hint::with_hint;
use blixard_api::v1::{ApplySecretsRequest, SecretRequest, SecretRollout, SetSecretRequest};
use blixard_convert::secret_id;
use blixard_core::access::state::TenantRole;
use blixard_core::model::command::{Command, Outcome, SecretCommand, ValueCommand};
use blixard_core::model::{ClusterState, KeyPurpose};
use blixard_model::{SecretId, VmId};
use tonic::{Request, Status};

use super::SecretApi;
use crate::Caller;
use crate::status::internal;

impl SecretApi {
    pub(super) async fn stage_value(&self, request: Request<SetSecretRequest>) -> Result<(), Status> {
        let (request, caller) = self.server.called(request)?;
        let id = self.admit_value(&request, &caller).await?;
        let key = self.server.key_for(KeyPurpose::Secrets).await?;
        let ciphertext = key.encrypt(&id, &request.value).map_err(internal)?;
        let command = ValueCommand::Stage { id, ciphertext, key: key.fingerprint() };
        self.propose(&request.request_id, &caller, command).await.map(drop)
    }

    pub(super) async fn apply_values(
        &self,
        request: Request<ApplySecretsRequest>,
    ) -> Result<SecretRollout, Status> {
        let (ApplySecretsRequest { request_id, secrets, tenant }, caller) = self.server.called(request)?;
        let mut ids = secrets.iter().map(|id| secret_id(id)).collect::<Result<BTreeSet<_>, _>>()?;
        if ids.is_empty() {
            self.server.linearize().await?;
            let is_selected = |id: &&SecretId| {
                caller.grants().has(id.tenant(), TenantRole::Deployer)
                    && (tenant.is_empty() || id.tenant().as_str() == tenant)
            };
            let store = &self.server.state;
            ids = store.read(|state| state.secrets.staged.keys().filter(is_selected).cloned().collect());
        }
        if ids.is_empty() {
            let hint = "stage one with `blixard secret set NAME --stage < FILE`";
            return Err(with_hint(Status::failed_precondition("no secret has a staged value"), hint));
        }
        self.admit(&ids, &caller).await?;
        let outcome = self.propose(&request_id, &caller, ValueCommand::Apply { ids: ids.clone() }).await?;
        Ok(self.server.state.read(|state| rollout(state, &ids, &outcome)))
    }

    /// Runs a command for one secret.
    pub(super) async fn change_value(
        &self,
        request: Request<SecretRequest>,
        command: impl FnOnce(SecretId) -> ValueCommand,
    ) -> Result<SecretRollout, Status> {
        let (SecretRequest { request_id, secret, .. }, caller) = self.server.called(request)?;
        let id = secret_id(&secret)?;
        let ids = BTreeSet::from([id.clone()]);
        self.admit(&ids, &caller).await?;
        let outcome = self.propose(&request_id, &caller, command(id)).await?;
        Ok(self.server.state.read(|state| rollout(state, &ids, &outcome)))
    }

    async fn propose(
        &self,
        request_id: &[u8],
        caller: &Caller,
        command: ValueCommand,
    ) -> Result<Outcome, Status> {
        let server = &self.server;
        if let ValueCommand::Rollback { id, .. } = &command {
            server.check_stored_value(id, |all| &all.previous).await?;
        } else if let ValueCommand::Apply { ids } = &command {
            for id in ids {
                server.check_stored_value(id, |all| &all.staged).await?;
            }
        }
        let command = Command::Secret(SecretCommand::Change(command));
        server.ask_for(server.request_id(request_id)?, caller.principal(), command).await
    }
}

/// Describes the effect of a command that has changed these secrets.
pub(super) fn rollout(state: &ClusterState, ids: &BTreeSet<SecretId>, outcome: &Outcome) -> SecretRollout {
    let version = |id: &SecretId| Some((id.to_string(), state.secrets.values.get(id)?.version));
    let mut view =
        SecretRollout { versions: ids.iter().filter_map(version).collect(), ..SecretRollout::default() };
    let Outcome::Changed { revision } = *outcome else { return view };
    let mut records = state.rollouts.deployments.iter().rev();
    view.deployment =
        records.find(|(_, record)| record.revision == revision).map_or(0, |(number, _)| *number);
    let changed = ids.iter().filter(|id| state.secret_changed_at(id, revision));
    let users: BTreeSet<VmId> = changed.flat_map(|id| state.restarted_by_secret(id)).collect();
    view.restarting = users.iter().filter(|id| state.owner_of(id) == *id).map(ToString::to_string).collect();
    view
}
