//! This node's part in a rotation of the certificate authority (CA).
//!
//! Each step reads the phase from a server, changes the files, and then reports. Steps are idempotent and keep nothing
//! in memory, so a rotation continues after a crash of any node.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_api::v1::peer_service_client::PeerServiceClient;
use blixard_api::v1::{RotationPhase, RotationRequest, RotationResponse};
use blixard_core::model::Principal;
use blixard_core::model::command::{Command, MembershipCommand};
use blixard_model::RequestId;
use blixard_pki::{Authority, FileError, MutualTls, Root, TlsSetupError};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::issue::no_key;
use super::reissue::answer_rotation;
use super::{Keyring, request_key};
use crate::Server;
use crate::status::{self, internal};

/// Bounds of the delay between steps. It doubles while the phase stays the same, because a rotation may wait for an
/// unreachable node for days.
const STEP_DELAY_MIN: Duration = Duration::from_millis(200);
const STEP_DELAY_MAX: Duration = Duration::from_secs(5);
/// Timeout of a call to one server.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How a node reaches the servers during a CA rotation.
#[async_trait]
pub trait RotationServers: Sync {
    /// New connections to the other servers. An existing connection may be authenticated with a previous certificate.
    async fn connect(&self) -> Vec<Channel>;

    /// This node, if it is a server.
    fn local(&self) -> Option<&Server> {
        None
    }
}

/// Why the trusted CAs cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error(transparent)]
    Files(#[from] FileError),
    #[error(transparent)]
    Tls(#[from] TlsSetupError),
}

impl Keyring {
    /// Makes `tls` trust the stored CAs, now and whenever they change.
    pub fn manage_trust(&self, tls: MutualTls) -> Result<(), TrustError> {
        *self.tls.lock() = Some(tls);
        self.apply_trust()
    }

    fn apply_trust(&self) -> Result<(), TrustError> {
        if let Some(tls) = &*self.tls.lock() {
            tls.set_roots(self.files.trusted_roots()?)?;
        }
        Ok(())
    }

    fn trust(&self, root: &Root) -> Result<(), TrustError> {
        if !self.files.trusted_roots()?.contains(root) {
            self.files.trust(root)?;
            tracing::info!(authority = %root.fingerprint(), "trusting a new CA");
        }
        self.apply_trust()
    }

    fn retire_all_but(&self, root: &Root) -> Result<(), TrustError> {
        if self.files.trusted_roots()? != std::slice::from_ref(root) {
            tracing::info!(authority = %root.fingerprint(), "retiring the previous CA");
        }
        self.files.retire_all_but(root)?;
        *self.authority.write() = self.files.authority()?.map(Arc::new);
        self.apply_trust()
    }
}

/// Creates a CA and proposes a rotation to it. The key is stored first, so that a committed rotation always has one.
pub(crate) async fn begin_rotation(
    server: &Server,
    request: RequestId,
    by: Option<Principal>,
    restart: bool,
) -> Result<(), Status> {
    // The last step of the previous rotation must not delete the new key.
    let _changing = server.keyring.changing.lock().await;
    let cluster = server.state.read(|state| state.identity).ok_or_else(no_key)?.cluster;
    let authority = Authority::create(cluster, server.clock.wall()).map_err(internal)?;
    server.keyring.files.save_next_authority(&authority).map_err(internal)?;
    let root = authority.root().der().to_vec();
    let begin = MembershipCommand::BeginRotation { root, origin: server.node, restart };
    server.ask_for(request, by, Command::Membership(begin)).await.map(drop)
}

#[async_trait]
impl RotationServers for Server {
    async fn connect(&self) -> Vec<Channel> {
        let mut channels = Vec::new();
        for server in self.other_servers() {
            channels.extend(self.peers.bulk_channel(server).await.ok());
        }
        channels
    }

    fn local(&self) -> Option<&Server> {
        Some(self)
    }
}

/// Follows every rotation that appears in this server's state.
pub(super) async fn follow_as_server(server: &Server) {
    let mut changes = server.state.changes();
    loop {
        changes.mark_unchanged();
        if server.state.read(|state| state.registry.rotation.is_some()) {
            follow_rotation(&server.keyring, server).await;
            tokio::time::sleep(STEP_DELAY_MIN).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Takes this node through a CA rotation. Returns once a server reports that none is in progress.
pub async fn follow_rotation(keyring: &Keyring, servers: &dyn RotationServers) {
    let mut delay = STEP_DELAY_MIN;
    let mut previous = None;
    loop {
        let result = step(keyring, servers).await.map_err(|status| status::first_line(&status));
        if result == Ok(RotationPhase::Unspecified) {
            return;
        }
        if previous.as_ref() == Some(&result) {
            delay = STEP_DELAY_MAX.min(delay * 2);
        } else {
            if let Err(reason) = &result {
                tracing::warn!(reason, "cannot continue the CA rotation; retrying");
            }
            (delay, previous) = (STEP_DELAY_MIN, Some(result));
        }
        tokio::time::sleep(delay).await;
    }
}

/// Does this node's work for the current phase. Returns the phase after that.
async fn step(keyring: &Keyring, servers: &dyn RotationServers) -> Result<RotationPhase, Status> {
    let _changing = keyring.changing.lock().await;
    let current = ask(servers, RotationRequest::default()).await?;
    let phase = current.phase();
    if phase == RotationPhase::Unspecified {
        return Ok(phase);
    }
    let root = Root::new(current.root.to_vec()).map_err(internal)?;
    if !keyring.identity().is_some_and(|identity| root.has_issued(&identity)) {
        return request_certificate(keyring, servers, &root).await;
    }
    if servers.local().is_some() {
        fetch_key(keyring, servers, &root).await?;
    }
    if phase == RotationPhase::Retire {
        keyring.retire_all_but(&root).map_err(internal)?;
    }
    Ok(ask(servers, report(phase, &root)).await?.phase())
}

fn report(completed: RotationPhase, root: &Root) -> RotationRequest {
    let fingerprint = root.fingerprint().0.to_vec().into();
    RotationRequest { completed: completed.into(), fingerprint, ..RotationRequest::default() }
}

/// Trusts the new CA and registers a key. Once every node has done that, the response contains the certificate.
async fn request_certificate(
    keyring: &Keyring,
    servers: &dyn RotationServers,
    root: &Root,
) -> Result<RotationPhase, Status> {
    keyring.trust(root).map_err(internal)?;
    let key = keyring.files.rotation_key(root).map_err(internal)?;
    let signing_request = key.signing_request().map_err(internal)?.0.into();
    let request = RotationRequest { signing_request, ..report(RotationPhase::Trust, root) };
    let response = ask(servers, request).await?;
    if !response.certificate.is_empty() {
        // An invalid `node.pem` would stop the daemon from starting.
        blixard_pki::Credentials::new(&key, &response.certificate, root).map_err(internal)?;
        keyring.files.save_credentials(&key, &response.certificate).map_err(internal)?;
        keyring.reload().map_err(internal)?;
        tracing::info!("switched to a certificate from the new CA");
    }
    Ok(response.phase())
}

/// Fetches the new CA key from another server, unless this server has it.
async fn fetch_key(keyring: &Keyring, servers: &dyn RotationServers, root: &Root) -> Result<(), Status> {
    if keyring.files.authority_of(root).map_err(internal)?.is_some() {
        return Ok(());
    }
    let mut failure = no_key();
    for channel in servers.connect().await {
        match request_key(channel, root.clone()).await {
            Ok(next) => return keyring.files.save_next_authority(&next).map_err(internal),
            Err(status) => failure = status,
        }
    }
    Err(failure)
}

/// Sends the request to one server after another, because at first only one of them has the new CA key.
async fn ask(servers: &dyn RotationServers, request: RotationRequest) -> Result<RotationResponse, Status> {
    let mut failure = Status::unavailable("no server is known");
    if let Some(server) = servers.local() {
        let identity = server.keyring.identity().ok_or_else(no_key)?;
        match answer_rotation(server, identity, &request).await {
            Err(status) if status.code() == Code::Unavailable => failure = status,
            answered => return answered,
        }
    }
    for channel in servers.connect().await {
        let mut client = PeerServiceClient::new(channel);
        match tokio::time::timeout(CALL_TIMEOUT, client.rotation(request.clone())).await {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            Ok(Err(status)) if status.code() == Code::PermissionDenied => return Err(status),
            Ok(Err(status)) => failure = status,
            Err(_) => failure = Status::deadline_exceeded("the request timed out"),
        }
    }
    Err(failure)
}
