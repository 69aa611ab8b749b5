//! `BackupService`: creates a backup from the running server's copy of the cluster state.

use std::sync::Arc;

use blixard_api::hint::with_hint;
use blixard_api::v1::backup_service_server::BackupService;
use blixard_api::v1::{BackupSummary, CreateBackupRequest, CreateBackupResponse};
use blixard_core::model::ClusterState;
use blixard_core::ports::consensus::ReplicatedMachine as _;
use blixard_core::time::UnixMillis;
use blixard_model::chain;
use blixard_pki::{Authority, ClusterKey};
use blixard_server::{Server, StateStore, is_root_or_declared_admin};
use tonic::{Extensions, Request, Response, Status};

use super::LastBackup;
use super::encryption::{EncryptionError, encrypt};
use super::format::{Backup, Header, StoredAuthority};

/// Bytes of a backup per streamed message, far below gRPC's default limit of 4 MiB.
const CHUNK_BYTES: usize = 1 << 20;

type Chunks = tokio_stream::Iter<std::vec::IntoIter<Result<CreateBackupResponse, Status>>>;

#[derive(Clone)]
pub(crate) struct BackupApi {
    pub(crate) server: Server,
    pub(crate) last_backup: LastBackup,
}

impl BackupApi {
    /// Returns the time, the summary and the file of a new backup.
    pub(super) async fn make(
        &self,
        recipients: Vec<String>,
    ) -> Result<(UnixMillis, BackupSummary, Vec<u8>), Status> {
        let server = &self.server;
        server.consensus.linearize().await.map_err(|error| {
            let status = Status::unavailable(format!("cannot create a consistent backup: {error}"));
            with_hint(status, "check the servers with `blixard cluster status`")
        })?;
        let (state_store, authority, created) =
            (Arc::clone(&server.state), server.keyring.authority(), server.clock.wall());
        let mut keys = Vec::new();
        for fingerprint in server.state.read(ClusterState::keys_in_use) {
            keys.push(ClusterKey::clone(&*server.key(fingerprint).await?));
        }
        let work = move || create(&state_store, authority.as_deref(), &keys, created, &recipients);
        let (summary, file) = blocking(work).await??;
        Ok((created, summary, file))
    }
}

#[tonic::async_trait]
impl BackupService for BackupApi {
    type CreateBackupStream = Chunks;

    async fn create_backup(&self, request: Request<CreateBackupRequest>) -> Result<Response<Chunks>, Status> {
        check_root(request.extensions())?;
        let CreateBackupRequest { recipients, unencrypted } = request.into_inner();
        if recipients.is_empty() && !unencrypted {
            let last_backup = self.last_backup.clone();
            blocking(move || last_backup.record_refusal()).await?;
            let hint = "pass `--recipient` with a public key from `age-keygen`, or `--unencrypted`";
            return Err(with_hint(Status::invalid_argument("the backup would not be encrypted"), hint));
        }
        let (created, summary, file) = self.make(recipients).await?;
        let (identity, last_backup) =
            (self.server.state.read(|state| state.identity), self.last_backup.clone());
        blocking(move || last_backup.record(identity, created)).await?;
        tracing::info!(revision = summary.revision, "created a backup");
        let mut summary = Some(summary);
        let message =
            |chunk: &[u8]| CreateBackupResponse { summary: summary.take(), chunk: chunk.to_vec().into() };
        let messages: Vec<_> = file.chunks(CHUNK_BYTES).map(message).map(Ok).collect();
        Ok(Response::new(tokio_stream::iter(messages)))
    }
}

/// Allows only root and declared admins to create a backup. Membership in `api.group` is not enough, because a backup
/// contains the CA key.
pub(super) fn check_root(extensions: &Extensions) -> Result<(), Status> {
    if is_root_or_declared_admin(extensions) {
        return Ok(());
    }
    let status = Status::permission_denied("only root may create a backup, because it contains the CA key");
    Err(with_hint(status, "run the command with sudo, or as a user who is an admin in `blixard.cluster`"))
}

/// Encodes this server's current cluster state as a backup file, and encrypts it if recipients are given.
pub(super) fn create(
    state_store: &StateStore,
    authority: Option<&Authority>,
    keys: &[ClusterKey],
    created: UnixMillis,
    recipients: &[String],
) -> Result<(BackupSummary, Vec<u8>), Status> {
    let state = state_store.checkpoint()();
    // The live cluster state may have changed since the checkpoint was taken, so inspect a copy restored from the
    // checkpoint. This also proves that the checkpoint can be restored.
    let copy = StateStore::default();
    copy.restore(&state).map_err(|error| internal(&error))?;
    if copy.read(|state| state.registry.rotation.as_ref().is_some_and(|rotation| rotation.switching)) {
        let status = Status::failed_precondition("cannot create a backup during a rotation of the CA");
        return Err(with_hint(status, "run `blixard cluster rotate-ca` to wait for the rotation"));
    }
    let authority = copy.read(|state| stored_authority(state, authority))?;
    let mut header = Header { created, authority, cluster_key: None, other_keys: Vec::new() };
    let (in_use, current) = copy.read(|state| (state.keys_in_use(), state.secrets.key));
    for fingerprint in in_use {
        let Some(key) = keys.iter().find(|key| key.fingerprint() == fingerprint) else {
            let status = Status::unavailable("this server does not have the cluster key yet");
            return Err(with_hint(status, "retry in a few seconds"));
        };
        if Some(fingerprint) == current {
            header.cluster_key = Some(key.to_hex());
        } else {
            header.other_keys.push(key.to_hex());
        }
    }
    let file = Backup { header, state }.encode().map_err(|error| internal(&error))?;
    let file = encrypt(file, recipients).map_err(|error| match error {
        EncryptionError::Write(_) => internal(&error),
        EncryptionError::Mixed => Status::invalid_argument(error.to_string()),
        EncryptionError::Recipient(_) => with_hint(
            Status::invalid_argument(error.to_string()),
            "pass the key that `age-keygen -y KEYFILE` prints; it starts with age1",
        ),
    })?;
    let summary = copy.read(|state| BackupSummary {
        revision: state.applied.revision().0,
        nodes: state.nodes.len() as u64,
        vms: state.vms.len() as u64,
        size: file.len() as u64,
    });
    Ok((summary, file))
}

/// The certificate authority (CA) that the cluster state refers to, or `None` before `cluster init`.
fn stored_authority(
    state: &ClusterState,
    held: Option<&Authority>,
) -> Result<Option<StoredAuthority>, Status> {
    if state.registry.rotation.is_some() {
        let status = Status::failed_precondition("cannot create a backup while the CA is being rotated");
        return Err(with_hint(status, "finish the rotation with `blixard cluster rotate-ca`, and retry"));
    }
    let Some(fingerprint) = state.registry.authority else { return Ok(None) };
    let Some(authority) = held.filter(|held| held.root().fingerprint() == fingerprint) else {
        let status = Status::unavailable("this server does not have the cluster's CA key yet");
        return Err(with_hint(status, "retry in a few seconds, or run the command on another server"));
    };
    let certificate_der = authority.root().der().to_vec();
    Ok(Some(StoredAuthority { certificate_der, key_pem: authority.key_pem() }))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    tokio::task::spawn_blocking(work).await.map_err(|error| internal(&error))
}

fn internal(error: &(dyn std::error::Error + 'static)) -> Status {
    Status::internal(chain(error))
}
