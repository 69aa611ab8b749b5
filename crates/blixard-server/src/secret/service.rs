//! `SecretService`: changes and lists secrets, rotates their key, and shows the SSH host keys of VMs.

mod peer;

use std::collections::{BTreeMap, BTreeSet};

use blixard_api::hint::with_hint;
use blixard_api::v1::secret_service_server::SecretService;
use blixard_api::v1::{
    ApplySecretsRequest, DeleteSecretRequest, DeleteSecretResponse, DiscardSecretResponse, HostKeyRequest,
    HostKeyResponse, ListSecretsRequest, ListSecretsResponse, RotateKeyRequest, RotateKeyResponse,
    SecretInfo, SecretRequest, SecretRollout, SetSecretRequest, SetSecretResponse, StageSecretResponse,
};
use blixard_convert::{secret_id, vm_id};
use blixard_core::access::state::TenantRole;
use blixard_core::last_copy;
use blixard_core::model::command::{Command, Outcome, SecretCommand, ValueCommand};
use blixard_core::model::{ClusterState, Feature, KeyPurpose, Principal};
use blixard_model::{RequestId, SECRET_MAX_BYTES, SecretId, VmId};
use tonic::{Code, Request, Response, Status};

use crate::cluster::service::require_root_or_admin;
use crate::service::Reply;
use crate::status::{check_loss, internal};
use crate::{Caller, Server};

#[derive(Clone)]
pub struct SecretApi {
    pub(crate) server: Server,
}

impl SecretApi {
    /// Checks that the caller may change these secrets.
    async fn admit(&self, ids: &BTreeSet<SecretId>, caller: &Caller) -> Result<(), Status> {
        caller.audit_object(ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "));
        ids.iter().try_for_each(|id| caller.require(id.tenant(), TenantRole::Deployer))?;
        // This server may not have applied a rotation yet.
        self.server.linearize().await?;
        if self.server.state.read(|state| ids.iter().any(|id| state.data.policy.is_own_secret(id))) {
            self.server.require_trusted_node(caller, "set the secrets of the cluster's own backups")?;
        }
        Ok(())
    }

    async fn admit_value(&self, request: &SetSecretRequest, caller: &Caller) -> Result<SecretId, Status> {
        let id = secret_id(&request.secret)?;
        self.admit(&BTreeSet::from([id.clone()]), caller).await?;
        let size = request.value.len();
        if !(1..=SECRET_MAX_BYTES).contains(&size) {
            let text = format!("the value of secret {id} has {size} bytes, expected 1 to {SECRET_MAX_BYTES}");
            return Err(Status::invalid_argument(text));
        }
        self.server.check_value(&id, &request.value).await?;
        let key = self.server.key_for(KeyPurpose::Secrets).await?;
        let ciphertext = key.encrypt(&id, &request.value).map_err(internal)?;
        let loss = self.server.state.read(|state| last_copy::of_previous_value(state, &id, &ciphertext));
        check_loss(loss, request.confirm)?;
        Ok(id)
    }

    async fn store(
        &self,
        request: RequestId,
        by: Option<Principal>,
        id: &SecretId,
        value: &[u8],
    ) -> Result<Outcome, Status> {
        let server = &self.server;
        let key = server.key_for(KeyPurpose::Secrets).await?;
        // `apply` recognises an unchanged value only under the same key. A damaged value is simply replaced.
        match server.reencrypt(id).await {
            Err(status) if status.code() != Code::DataLoss => return Err(status),
            _ => {}
        }
        let (id, ciphertext) = (id.clone(), key.encrypt(id, value).map_err(internal)?);
        let command = if server.state.read(|state| state.secrets.first_key.is_some()) {
            SecretCommand::SetWithKey { id, ciphertext, key: key.fingerprint() }
        } else {
            SecretCommand::Set { id, ciphertext }
        };
        server.ask_for(request, by, Command::Secret(command)).await
    }

    /// Runs a command for one secret.
    async fn change_value(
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

#[tonic::async_trait]
impl SecretService for SecretApi {
    async fn set(&self, request: Request<SetSecretRequest>) -> Reply<SetSecretResponse> {
        let server = &self.server;
        let (request, caller) = server.called(request)?;
        let request_id = server.request_id(&request.request_id)?;
        let id = self.admit_value(&request, &caller).await?;
        let outcome = self.store(request_id, caller.principal(), &id, &request.value).await?;
        let SecretRollout { versions, restarting, deployment } =
            server.state.read(|state| rollout(state, &BTreeSet::from([id]), &outcome));
        let version = versions.into_values().next().unwrap_or(0);
        let changed = outcome != Outcome::Unchanged;
        Ok(Response::new(SetSecretResponse { version, changed, restarting, deployment }))
    }

    async fn stage(&self, request: Request<SetSecretRequest>) -> Reply<StageSecretResponse> {
        let (request, caller) = self.server.called(request)?;
        let id = self.admit_value(&request, &caller).await?;
        let key = self.server.key_for(KeyPurpose::Secrets).await?;
        let ciphertext = key.encrypt(&id, &request.value).map_err(internal)?;
        let command = ValueCommand::Stage { id, ciphertext, key: key.fingerprint() };
        self.propose(&request.request_id, &caller, command).await?;
        Ok(Response::new(StageSecretResponse {}))
    }

    async fn apply(&self, request: Request<ApplySecretsRequest>) -> Reply<SecretRollout> {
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
        Ok(Response::new(self.server.state.read(|state| rollout(state, &ids, &outcome))))
    }

    async fn discard(&self, request: Request<SecretRequest>) -> Reply<DiscardSecretResponse> {
        self.change_value(request, |id| ValueCommand::Discard { id }).await?;
        Ok(Response::new(DiscardSecretResponse {}))
    }

    async fn rollback(&self, request: Request<SecretRequest>) -> Reply<SecretRollout> {
        let is_checked = self.server.state.read(|state| state.has(Feature::CheckedRollback));
        let confirm = is_checked && request.get_ref().confirm;
        self.change_value(request, |id| ValueCommand::Rollback { id, confirm }).await.map(Response::new)
    }

    async fn list(&self, request: Request<ListSecretsRequest>) -> Reply<ListSecretsResponse> {
        let (ListSecretsRequest { tenant, stale }, caller) = self.server.called(request)?;
        self.server.linearize_unless(stale).await?;
        Ok(Response::new(ListSecretsResponse {
            secrets: self.server.state.read(|state| views(state, &caller, &tenant)),
        }))
    }

    async fn delete(&self, request: Request<DeleteSecretRequest>) -> Reply<DeleteSecretResponse> {
        let server = &self.server;
        let (request, caller) = server.called(request)?;
        let request_id = server.request_id(&request.request_id)?;
        let id = secret_id(&request.secret)?;
        caller.audit_object(&id);
        caller.require(id.tenant(), TenantRole::Deployer)?;
        server.linearize().await?;
        check_loss(server.state.read(|state| last_copy::of_secret(state, &id)), request.confirm)?;
        server.ask_for(request_id, caller.principal(), Command::Secret(SecretCommand::Delete { id })).await?;
        Ok(Response::new(DeleteSecretResponse {}))
    }

    async fn host_key(&self, request: Request<HostKeyRequest>) -> Reply<HostKeyResponse> {
        let vm = vm_id(&request.get_ref().vm)?;
        self.server.caller(&request)?.require_on(&vm, TenantRole::Viewer)?;
        let key = self.server.key_for(KeyPurpose::HostKeys).await?;
        let key =
            key.host_key(&self.server.state.read(|state| state.key_name(&vm).clone())).map_err(internal)?;
        let delivered = self.server.state.read(|state| {
            state.vms.get(&vm).and_then(|vm| state.target_spec(vm)).is_some_and(|spec| spec.host_key)
        });
        Ok(Response::new(HostKeyResponse { public_key: key.public, delivered }))
    }

    async fn rotate_key(&self, request: Request<RotateKeyRequest>) -> Reply<RotateKeyResponse> {
        let server = &self.server;
        require_root_or_admin(request.extensions(), "the cluster key", "rotate-key")?;
        let (request, caller) = server.called(request)?;
        caller.audit_unless(request.status_only);
        if request.status_only {
            server.linearize().await?;
        } else {
            caller.audit_object("cluster key");
            let request_id = server.request_id(&request.request_id)?;
            server.check_key_rotation().await?;
            let command = SecretCommand::RotateKey { fingerprint: server.prepare_rotation().await? };
            server.ask_for(request_id, caller.principal(), Command::Secret(command)).await?;
        }
        Ok(Response::new(server.state.read(|state| RotateKeyResponse {
            key: state.secrets.key.map_or_default(|key| key.0.to_vec().into()),
            secrets: state.secrets.values.len() as u64,
            waiting_for: state.secrets.awaiting_reencryption().map(ToString::to_string).collect(),
        })))
    }
}

/// Describes the secrets of `tenant`, or of all the caller's tenants if it is empty.
fn views(state: &ClusterState, caller: &Caller, tenant: &str) -> Vec<SecretInfo> {
    // A current value replaces a staged one here.
    let secrets: BTreeMap<_, _> = state.secrets.staged.iter().chain(&state.secrets.values).collect();
    secrets
        .into_iter()
        .filter(|(id, _)| {
            caller.has_role_in(id.tenant()) && (tenant.is_empty() || id.tenant().as_str() == tenant)
        })
        .map(|(id, secret)| SecretInfo {
            secret: id.to_string(),
            version: secret.version,
            updated_at_ms: secret.at.0,
            has_staged: state.secrets.staged.contains_key(id),
            is_rolling_out: state.secrets.changes.contains_key(id),
            used_by: state.secret_users(id).iter().map(ToString::to_string).collect(),
        })
        .collect()
}

/// Describes the effect of a command that has changed these secrets.
fn rollout(state: &ClusterState, ids: &BTreeSet<SecretId>, outcome: &Outcome) -> SecretRollout {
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

#[cfg(test)]
mod tests;
