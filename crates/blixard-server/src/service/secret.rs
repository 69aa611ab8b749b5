//! `SecretService`: sets, lists and deletes secrets, and shows the SSH host keys of VMs.

pub(super) mod peer;

use blixard_core::access::TenantRole;
use blixard_core::state_machine::command::{Command, Outcome, SecretCommand};
use blixard_core::state_machine::state::ClusterState;
use blixard_core::state_machine::version::StateMachineVersion;
use blixard_proto::v1::secret_service_server::SecretService;
use blixard_proto::v1::{
    DeleteSecretRequest, DeleteSecretResponse, HostKeyRequest, HostKeyResponse, ListSecretsRequest,
    ListSecretsResponse, SecretInfo, SetSecretRequest, SetSecretResponse,
};
use blixard_proto::{secret_id, vm_id};
use blixard_types::SECRET_MAX_BYTES;
use tonic::{Request, Response, Status};

use super::version;
use crate::keyring::internal;
use crate::{Caller, Server};

#[derive(Clone)]
pub struct SecretApi {
    pub(super) server: Server,
}

#[tonic::async_trait]
impl SecretService for SecretApi {
    async fn set(&self, request: Request<SetSecretRequest>) -> Result<Response<SetSecretResponse>, Status> {
        let server = &self.server;
        let (request, caller) = server.called(request)?;
        let (request_id, id) = (server.request_id(&request.request_id)?, secret_id(&request.secret)?);
        caller.acts_on(&id);
        caller.require(id.tenant(), TenantRole::Deployer)?;
        let size = request.value.len();
        if !(1..=SECRET_MAX_BYTES).contains(&size) {
            let text = format!("the value of secret {id} has {size} bytes, expected 1 to {SECRET_MAX_BYTES}");
            return Err(Status::invalid_argument(text));
        }
        // A cluster with a key has state machine version 6.
        let key = server.cluster_key().await?;
        let ciphertext = key.encrypt(&id, &request.value).map_err(|error| internal(&error))?;
        let command = Command::Secret(SecretCommand::Set { id: id.clone(), ciphertext });
        let changed = server.ask_for(request_id, caller.principal(), command).await? != Outcome::Unchanged;
        Ok(Response::new(server.replica.read(|state| {
            let restarting = if changed { state.restarted_by_secret(&id) } else { Vec::new() };
            SetSecretResponse {
                version: state.secrets.values.get(&id).map_or(0, |secret| secret.version),
                changed,
                restarting: restarting.iter().map(ToString::to_string).collect(),
            }
        })))
    }

    async fn list(
        &self,
        request: Request<ListSecretsRequest>,
    ) -> Result<Response<ListSecretsResponse>, Status> {
        let (ListSecretsRequest { tenant, stale }, caller) = self.server.called(request)?;
        if !stale {
            self.server.linearize().await?;
        }
        Ok(Response::new(ListSecretsResponse {
            secrets: self.server.replica.read(|state| views(state, &caller, &tenant)),
        }))
    }

    async fn delete(
        &self,
        request: Request<DeleteSecretRequest>,
    ) -> Result<Response<DeleteSecretResponse>, Status> {
        let server = &self.server;
        let (request, caller) = server.called(request)?;
        let (request_id, id) = (server.request_id(&request.request_id)?, secret_id(&request.secret)?);
        caller.acts_on(&id);
        caller.require(id.tenant(), TenantRole::Deployer)?;
        server.linearize().await?;
        server.replica.read(|state| version::require(state, StateMachineVersion::V6, "deleting a secret"))?;
        server.ask_for(request_id, caller.principal(), Command::Secret(SecretCommand::Delete { id })).await?;
        Ok(Response::new(DeleteSecretResponse {}))
    }

    async fn host_key(&self, request: Request<HostKeyRequest>) -> Result<Response<HostKeyResponse>, Status> {
        let vm = vm_id(&request.get_ref().vm)?;
        self.server.caller(&request)?.require_on(&vm, TenantRole::Viewer)?;
        let key = self.server.cluster_key().await?.host_key(&vm).map_err(|error| internal(&error))?;
        let delivered = self.server.replica.read(|state| {
            state.vms.get(&vm).and_then(|vm| state.target_spec(vm)).is_some_and(|spec| spec.host_key)
        });
        Ok(Response::new(HostKeyResponse { public_key: key.public, delivered }))
    }
}

/// Describes the secrets of `tenant`, or of all the caller's tenants if it is empty.
fn views(state: &ClusterState, caller: &Caller, tenant: &str) -> Vec<SecretInfo> {
    let secrets = state.secrets.values.iter();
    secrets
        .filter(|(id, _)| caller.sees(id.tenant()) && (tenant.is_empty() || id.tenant().as_str() == tenant))
        .map(|(id, secret)| SecretInfo {
            secret: id.to_string(),
            version: secret.version,
            updated_at_ms: secret.at.0,
            used_by: state.secret_users(id).iter().map(ToString::to_string).collect(),
        })
        .collect()
}

#[cfg(test)]
mod tests;
