//! Creates the cluster key at first need, and copies it between servers. The key never enters the Raft log.
//!
//! A majority of the voters stores a new key before its fingerprint is proposed, so every later quorum includes a
//! server that has it. If two servers race, the first fingerprint in the log wins.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use blixard_core::state_machine::command::{Command, SecretCommand};
use blixard_core::state_machine::state::Role;
use blixard_core::state_machine::version::StateMachineVersion;
use blixard_pki::ClusterKey;
use blixard_proto::hint::with_hint;
use blixard_proto::v1::secret_peer_service_client::SecretPeerServiceClient;
use blixard_proto::v1::{GetClusterKeyRequest, PutClusterKeyRequest};
use blixard_types::{NodeId, Sha256Hash, chain};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tonic::Status;

use super::{FETCH_RETRY_DELAY, internal};
use crate::Server;
use crate::service::version;

/// How long another server has to store or send the key.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct ClusterKeyCache {
    /// The key that the cluster state names. It never changes.
    adopted: OnceLock<Arc<ClusterKey>>,
    /// The key that this server proposes. Retries reuse it, so that they leave no further files.
    proposed: OnceLock<ClusterKey>,
}

impl Server {
    /// Returns the cluster key. Creates it, or fetches it from another server, if necessary.
    pub async fn cluster_key(&self) -> Result<Arc<ClusterKey>, Status> {
        if let Some(key) = self.stored_cluster_key() {
            return Ok(key);
        }
        self.linearize().await?;
        if self.replica.read(|state| state.secrets.key.is_none()) {
            create(self).await?;
        }
        match self.stored_cluster_key() {
            Some(key) => Ok(key),
            None => fetch(self).await,
        }
    }

    /// The key that the local cluster state names, if this server has an intact copy.
    pub(crate) fn stored_cluster_key(&self) -> Option<Arc<ClusterKey>> {
        let adopted = &self.keyring.cluster_key.adopted;
        if let Some(key) = adopted.get() {
            return Some(Arc::clone(key));
        }
        let fingerprint = self.replica.read(|state| state.secrets.key)?;
        let read = self.keyring.files().cluster_key(fingerprint).inspect_err(|error| {
            tracing::warn!(error = chain(error), "cannot read the cluster key");
        });
        let key = read.ok().flatten()?;
        Some(Arc::clone(adopted.get_or_init(|| Arc::new(key))))
    }
}

async fn create(server: &Server) -> Result<(), Status> {
    server.replica.read(|state| version::require(state, StateMachineVersion::V6, "the cluster key"))?;
    let fresh = ClusterKey::generate().map_err(|error| internal(&error))?;
    let key = server.keyring.cluster_key.proposed.get_or_init(|| fresh);
    server.keyring.files().save_cluster_key(key).map_err(|error| internal(&error))?;
    store_on_majority(server, key).await?;
    let command = Command::Secret(SecretCommand::AdoptKey { fingerprint: key.fingerprint() });
    server.ask_for(server.proposer().fresh_request(), None, command).await.map(drop)
}

async fn store_on_majority(server: &Server, key: &ClusterKey) -> Result<(), Status> {
    let voters = server.log.raft_status().voters;
    let needed = voters.len() / 2 + 1;
    let mut stored = usize::from(voters.contains(&server.node));
    let others = voters.iter().filter(|&&node| node != server.node);
    let mut puts: FuturesUnordered<_> = others.map(|&node| put(server, node, key)).collect();
    while stored < needed {
        let Some(result) = puts.next().await else {
            let text =
                format!("cannot create the cluster key: {stored} servers stored it, but {needed} must");
            return Err(with_hint(Status::unavailable(text), "run `blixard cluster status`, and retry"));
        };
        match result {
            Ok(()) => stored += 1,
            Err(status) => {
                tracing::warn!(reason = status.message(), "cannot send the cluster key to a server");
            }
        }
    }
    Ok(())
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    tokio::time::timeout(PEER_TIMEOUT, call).await.map_err(|_| Status::unavailable("no response"))?
}

async fn put(server: &Server, node: NodeId, key: &ClusterKey) -> Result<(), Status> {
    with_timeout(async {
        let mut client = SecretPeerServiceClient::new(server.peers.channel(node).await?);
        client.put_key(PutClusterKeyRequest { key: key.to_hex() }).await.map(drop)
    })
    .await
}

async fn get(server: &Server, node: NodeId, fingerprint: Option<Sha256Hash>) -> Result<ClusterKey, Status> {
    let response = with_timeout(async {
        SecretPeerServiceClient::new(server.peers.channel(node).await?).get_key(GetClusterKeyRequest {}).await
    });
    let key = ClusterKey::from_hex(&response.await?.into_inner().key).ok();
    key.filter(|key| Some(key.fingerprint()) == fingerprint)
        .ok_or_else(|| Status::internal("wrong cluster key"))
}

/// Requests the key from all other servers, and stores the first correct response.
async fn fetch(server: &Server) -> Result<Arc<ClusterKey>, Status> {
    let (fingerprint, others): (_, Vec<NodeId>) = server.replica.read(|state| {
        let servers = state.nodes.iter().filter(|(_, node)| node.roles.contains(&Role::Server));
        (state.secrets.key, servers.map(|(&id, _)| id).filter(|&id| id != server.node).collect())
    });
    let mut gets: FuturesUnordered<_> =
        others.into_iter().map(|node| get(server, node, fingerprint)).collect();
    while let Some(result) = gets.next().await {
        let Ok(key) = result else { continue };
        server.keyring.files().save_cluster_key(&key).map_err(|error| internal(&error))?;
        tracing::info!("fetched the cluster key");
        return Ok(Arc::clone(server.keyring.cluster_key.adopted.get_or_init(|| Arc::new(key))));
    }
    Err(with_hint(
        Status::failed_precondition("no reachable server has the cluster key"),
        "start a server that has pki/cluster-*.key in its data directory, or restore a backup",
    ))
}

/// Fetches the cluster key as soon as the cluster has one. Never returns.
pub async fn follow_cluster_key(server: Server) {
    while server.stored_cluster_key().is_none() {
        if server.replica.read(|state| state.secrets.key.is_some())
            && let Err(status) = fetch(&server).await
        {
            tracing::debug!(reason = status.message(), "cannot fetch the cluster key; retrying");
        }
        tokio::time::sleep(FETCH_RETRY_DELAY).await;
    }
    std::future::pending::<()>().await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::leases::tests::bench::Bench;

    #[tokio::test(start_paused = true)]
    async fn key_is_not_proposed_without_majority() {
        let bench = Bench::elected(None);
        assert_eq!(create(&bench.server).await.unwrap_err().code(), tonic::Code::Unavailable);
        assert_eq!(bench.elsewhere.commands(), Vec::new());
    }

    #[tokio::test(start_paused = true)]
    async fn first_adopted_key_wins() {
        let bench = Bench::elected(None);
        let keys = [(), ()].map(|()| ClusterKey::generate().unwrap());
        for key in &keys {
            bench.server.keyring.files().save_cluster_key(key).unwrap();
            bench.log.append(Command::Secret(SecretCommand::AdoptKey { fingerprint: key.fingerprint() }));
        }
        assert_eq!(bench.server.cluster_key().await.unwrap().fingerprint(), keys[0].fingerprint());
    }
}
