//! `SecretPeerService`: sends a VM's secrets to its host, certificates to the ingress hosts, and the cluster key to servers.

use std::collections::BTreeMap;

use blixard_api::v1::secret_peer_service_server::SecretPeerService;
use blixard_api::v1::{
    FetchCertificatesRequest, FetchCertificatesResponse, FetchSecretsRequest, FetchSecretsResponse,
    GetClusterKeyRequest, GetClusterKeyResponse, PutClusterKeyRequest, PutClusterKeyResponse,
};
use blixard_convert::vm_id;
use blixard_core::data::state::MoveMethod;
use blixard_core::model::rejection::SecretRejection;
use blixard_core::model::{ClusterState, InstanceName, KeyPurpose};
use blixard_model::{GenerationNumber, HOST_KEY_CREDENTIAL, NodeId, SecretId, VmId};
use blixard_pki::ClusterKey;
use tonic::{Request, Response, Status};

use super::SecretApi;
use crate::keyring::Encrypted;
use crate::network::service::ingress::certificates_for;
use crate::service::Reply;
use crate::status::{self, internal};

/// The credentials that a host may receive for one start of a VM.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Release {
    pub(super) ciphertexts: Vec<Encrypted>,
    pub(super) host_key: bool,
}

impl SecretApi {
    /// Checks that `node` is another server.
    pub(super) fn require_server(&self, node: NodeId) -> Result<NodeId, Status> {
        if node != self.server.node && self.server.is_server(node) {
            return Ok(node);
        }
        Err(Status::permission_denied("only other servers may read or store the cluster key"))
    }
}

#[tonic::async_trait]
impl SecretPeerService for SecretApi {
    async fn fetch(&self, request: Request<FetchSecretsRequest>) -> Reply<FetchSecretsResponse> {
        // A stale state could still show the VM on its previous host.
        self.server.linearize().await?;
        let node = self.server.calling_member(request.extensions())?;
        let instance = InstanceName::from_host(vm_id(&request.get_ref().vm)?);
        let generation = GenerationNumber(request.get_ref().generation);
        let (vm, Release { ciphertexts, host_key }) = self.server.state.read(|state| {
            let id = state.vm_of(&instance);
            release(state, node, &id, generation).map(|release| (state.owner_of(&id).clone(), release))
        })?;
        let mut credentials = BTreeMap::new();
        for secret in ciphertexts {
            credentials.insert(secret.id.name().to_owned(), self.server.decrypt(&secret).await?.into());
        }
        if host_key {
            let key = self.server.key_for(KeyPurpose::HostKeys).await?;
            let name = self.server.state.read(|state| state.key_name(&vm).clone());
            let private = key.host_key(&name).map_err(internal)?.private;
            credentials.insert(HOST_KEY_CREDENTIAL.to_owned(), private.into());
        }
        tracing::info!(%vm, %node, "sent a VM's secrets to its host");
        Ok(Response::new(FetchSecretsResponse { credentials }))
    }

    async fn fetch_certificates(
        &self,
        request: Request<FetchCertificatesRequest>,
    ) -> Reply<FetchCertificatesResponse> {
        self.server.linearize().await?;
        let node = self.server.calling_member(request.extensions())?;
        let bundles = certificates_for(&self.server, node, &request.get_ref().names).await?;
        Ok(Response::new(FetchCertificatesResponse { bundles }))
    }

    async fn get_key(&self, request: Request<GetClusterKeyRequest>) -> Reply<GetClusterKeyResponse> {
        self.server.linearize().await?;
        let node = self.require_server(self.server.calling_member(request.extensions())?)?;
        let wanted = &request.get_ref().fingerprint;
        let fingerprint = self.server.state.read(|state| {
            let mut keys = state.keys_in_use().into_iter();
            if wanted.is_empty() { state.secrets.key } else { keys.find(|key| key.0[..] == wanted[..]) }
        });
        let key = fingerprint.and_then(|fingerprint| self.server.stored_key(fingerprint));
        let key = key.ok_or_else(|| Status::not_found("this server does not have the cluster key"))?;
        tracing::info!(%node, "sent the cluster key to a server");
        Ok(Response::new(GetClusterKeyResponse { key: key.to_hex() }))
    }

    async fn put_key(&self, request: Request<PutClusterKeyRequest>) -> Reply<PutClusterKeyResponse> {
        self.server.linearize().await?;
        self.require_server(self.server.calling_member(request.extensions())?)?;
        let key = ClusterKey::from_hex(&request.get_ref().key);
        let key = key.map_err(|error| Status::invalid_argument(error.to_string()))?;
        // A key that has already lost the race is not needed. Its proposal has no effect.
        let chosen = self.server.state.read(|state| state.secrets.key);
        if request.get_ref().rotation || chosen.is_none_or(|chosen| chosen == key.fingerprint()) {
            self.server.keyring.files().save_cluster_key(&key).map_err(internal)?;
        }
        Ok(Response::new(PutClusterKeyResponse {}))
    }
}

/// Selects the credentials of one generation of a VM, if the VM is placed on `node` or moves there live, and can start
/// that generation.
pub(super) fn release(
    state: &ClusterState,
    node: NodeId,
    id: &VmId,
    generation: GenerationNumber,
) -> Result<Release, Status> {
    let pending_move = state.data.pending_move(id);
    let arrives = pending_move.is_some_and(|(_, moved)| moved.to == node && moved.method == MoveMethod::Live);
    let placed = state.vms.get(id).filter(|vm| vm.run.host() == Some(node) || arrives);
    let vm =
        placed.ok_or_else(|| Status::permission_denied(format!("VM {id} is not placed on this host")))?;
    let found =
        vm.generations.get(&generation).and_then(|found| Some((found, state.specs.get(&found.spec)?)));
    let found = found.filter(|(_, spec)| state.startable_specs(vm).any(|startable| startable == *spec));
    let (found, spec) = found.ok_or_else(|| {
        Status::permission_denied(format!("generation {generation} of VM {id} is not current"))
    })?;
    let mut ciphertexts = Vec::new();
    for name in &spec.secrets {
        let secret = SecretId::new(id.tenant().clone(), name).map_err(internal)?;
        let value = state.secrets.value_for(&secret, state.owner_of(id), found);
        let Some(stored) = value.and_then(|value| Encrypted::of_value(&state.secrets, &secret, value)) else {
            return Err(status::refused(SecretRejection::Missing { vm: id.clone(), id: secret }));
        };
        ciphertexts.push(stored);
    }
    Ok(Release { ciphertexts, host_key: spec.host_key })
}
