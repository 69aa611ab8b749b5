//! Creates the cluster key and its successors, and copies them between servers. No key ever enters the Raft log.
//!
//! A majority of the voters stores a new key before its fingerprint is proposed, so every later quorum includes a
//! server that has it. If two servers race to create the first key, the first fingerprint in the log wins.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use blixard_api::hint::with_hint;
use blixard_api::v1::secret_peer_service_client::SecretPeerServiceClient;
use blixard_api::v1::{GetClusterKeyRequest, PutClusterKeyRequest};
use blixard_core::model::KeyPurpose;
use blixard_core::model::command::{Command, SecretCommand};
use blixard_model::{NodeId, Sha256Hash, chain};
use blixard_pki::{ApiTls, ClusterKey};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tonic::Status;

use crate::Server;
use crate::status::{self, internal};

/// How long another server has to store or send a key.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct ClusterKeyCache {
    /// The keys that have been read from their files, by fingerprint.
    stored: Mutex<BTreeMap<Sha256Hash, Arc<ClusterKey>>>,
    /// The first key that this server proposes. Retries reuse it, so that they leave no further files.
    proposed: OnceLock<ClusterKey>,
}

impl Server {
    /// Returns the key that the local cluster state names for `purpose`. Creates the cluster key if there is none.
    pub async fn key_for(&self, purpose: KeyPurpose) -> Result<Arc<ClusterKey>, Status> {
        let named = || self.state.read(|state| state.secrets.key_for(purpose));
        if named().is_none() {
            self.linearize().await?;
            if named().is_none() {
                create(self).await?;
            }
        }
        self.key(named().ok_or_else(|| Status::unavailable("the cluster has no key yet"))?).await
    }

    /// Returns the key with this fingerprint. Fetches it from another server if necessary.
    pub async fn key(&self, fingerprint: Sha256Hash) -> Result<Arc<ClusterKey>, Status> {
        if let Some(key) = self.stored_key(fingerprint) {
            return Ok(key);
        }
        self.linearize().await?;
        fetch(self, fingerprint).await
    }

    /// The TLS server of the API listener, which is the same on every server, and the fingerprint of the key that it
    /// is derived from. Creates the cluster key if necessary.
    pub async fn api_tls(&self) -> Result<(ApiTls, Sha256Hash), Status> {
        let key = self.key_for(KeyPurpose::Api).await?;
        Ok((ApiTls::new(key.derive("api-tls")).map_err(internal)?, key.fingerprint()))
    }

    /// Returns once a rotation has replaced this key of the API.
    pub async fn api_key_replaced(&self, fingerprint: Sha256Hash) {
        self.state.until(|state| state.secrets.key_for(KeyPurpose::Api) != Some(fingerprint)).await;
    }

    /// The key with this fingerprint, if this server has an intact copy.
    pub(crate) fn stored_key(&self, fingerprint: Sha256Hash) -> Option<Arc<ClusterKey>> {
        let mut stored = self.keyring.cluster_key.stored.lock();
        if let Some(key) = stored.get(&fingerprint) {
            return Some(Arc::clone(key));
        }
        let read = self.keyring.files().cluster_key(fingerprint).inspect_err(|error| {
            tracing::warn!(error = chain(error), "cannot read the cluster key");
        });
        Some(Arc::clone(stored.entry(fingerprint).or_insert(Arc::new(read.ok().flatten()?))))
    }

    /// Fails unless the cluster can rotate a key now.
    pub(crate) async fn check_key_rotation(&self) -> Result<(), Status> {
        self.linearize().await?;
        self.state.read(|state| state.check_key_rotation().map_err(status::refused))
    }

    /// Creates and distributes a key for a rotation, and returns its fingerprint. A failed attempt's key is never
    /// reused, because a server that has it may have been removed since.
    pub(crate) async fn prepare_rotation(&self) -> Result<Sha256Hash, Status> {
        if self.state.read(|state| state.secrets.key.is_none()) {
            create(self).await?;
        }
        let key = ClusterKey::generate().map_err(internal)?;
        distribute(self, &key, true).await?;
        Ok(key.fingerprint())
    }
}

async fn create(server: &Server) -> Result<(), Status> {
    let fresh = ClusterKey::generate().map_err(internal)?;
    let key = server.keyring.cluster_key.proposed.get_or_init(|| fresh);
    distribute(server, key, false).await?;
    let command = Command::Secret(SecretCommand::AdoptKey { fingerprint: key.fingerprint() });
    server.proposer().submit(command).await?;
    Ok(())
}

/// Stores a key here and on a majority of the voters. A rotation also waits for the other servers that respond, so that
/// each of them can still recover the secrets alone.
async fn distribute(server: &Server, key: &ClusterKey, rotation: bool) -> Result<(), Status> {
    server.keyring.files().save_cluster_key(key).map_err(internal)?;
    let voters = server.log.raft_status().voters;
    let needed = voters.len() / 2 + 1;
    let mut stored = usize::from(voters.contains(&server.node));
    let request = &PutClusterKeyRequest { key: key.to_hex(), rotation };
    let put = |node| async move { (node, put(server, node, request.clone()).await) };
    let mut puts: FuturesUnordered<_> = server.other_servers().into_iter().map(put).collect();
    while (rotation || stored < needed)
        && let Some((node, result)) = puts.next().await
    {
        match result {
            Ok(()) => stored += usize::from(voters.contains(&node)),
            Err(status) => {
                tracing::warn!(%node, reason = status.message(), "cannot send a new key to a server");
            }
        }
    }
    if stored >= needed {
        return Ok(());
    }
    let text = format!("cannot create a key: {stored} servers stored it, but {needed} must");
    Err(with_hint(Status::unavailable(text), "run `blixard cluster status`, and retry"))
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    tokio::time::timeout(PEER_TIMEOUT, call).await.map_err(|_| Status::unavailable("no response"))?
}

async fn put(server: &Server, node: NodeId, request: PutClusterKeyRequest) -> Result<(), Status> {
    with_timeout(async {
        SecretPeerServiceClient::new(server.peers.channel(node).await?).put_key(request).await.map(drop)
    })
    .await
}

async fn get(server: &Server, node: NodeId, fingerprint: Sha256Hash) -> Result<ClusterKey, Status> {
    let request = GetClusterKeyRequest { fingerprint: fingerprint.0.to_vec().into() };
    let response = with_timeout(async {
        SecretPeerServiceClient::new(server.peers.channel(node).await?).get_key(request).await
    });
    let key = ClusterKey::from_hex(&response.await?.into_inner().key).ok();
    key.filter(|key| key.fingerprint() == fingerprint).ok_or_else(|| Status::internal("wrong cluster key"))
}

/// Requests a key from all other servers, and stores the first correct response.
async fn fetch(server: &Server, fingerprint: Sha256Hash) -> Result<Arc<ClusterKey>, Status> {
    let mut gets: FuturesUnordered<_> =
        server.other_servers().into_iter().map(|node| get(server, node, fingerprint)).collect();
    while let Some(result) = gets.next().await {
        let Ok(key) = result else { continue };
        server.keyring.files().save_cluster_key(&key).map_err(internal)?;
        tracing::info!(%fingerprint, "fetched the cluster key");
        return Ok(Arc::new(key));
    }
    Err(with_hint(
        Status::failed_precondition("no reachable server has the cluster key"),
        "start a server that has pki/cluster-*.key in its data directory, or restore a backup",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fencing::leader::tests::bench::Bench;

    #[tokio::test(start_paused = true)]
    async fn key_is_not_proposed_without_majority() {
        let bench = Bench::elected(None);
        assert_eq!(create(&bench.server).await.unwrap_err().code(), tonic::Code::Unavailable);
        assert_eq!(bench.elsewhere.commands(), Vec::new());
    }

    #[tokio::test(start_paused = true)]
    async fn rotation_needs_a_majority_to_store_the_key() {
        let bench = Bench::elected(None);
        bench.log.append(Command::Secret(SecretCommand::AdoptKey { fingerprint: Sha256Hash([1; 32]) }));
        assert_eq!(bench.server.prepare_rotation().await.unwrap_err().code(), tonic::Code::Unavailable);
        bench.log.voted_by(&[1]);
        assert!(bench.server.stored_key(bench.server.prepare_rotation().await.unwrap()).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn first_adopted_key_wins() {
        let bench = Bench::elected(None);
        let keys = [(), ()].map(|()| ClusterKey::generate().unwrap());
        for key in &keys {
            bench.server.keyring.files().save_cluster_key(key).unwrap();
            bench.log.append(Command::Secret(SecretCommand::AdoptKey { fingerprint: key.fingerprint() }));
        }
        assert_eq!(
            bench.server.key_for(KeyPurpose::Secrets).await.unwrap().fingerprint(),
            keys[0].fingerprint()
        );
    }
}
