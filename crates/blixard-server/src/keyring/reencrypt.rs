//! Follows the cluster's keys: every server fetches those in use, and the leader re-encrypts the secrets after a
//! rotation. The progress is in the cluster state, so the next leader continues it.

use blixard_core::model::command::{Command, SecretCommand};
use blixard_core::model::{Secret, Secrets};
use blixard_model::{SecretId, Sha256Hash};
use tonic::{Code, Status};

use super::FETCH_RETRY_DELAY;
use crate::Server;
use crate::status::internal;

impl Server {
    /// Returns the value of a secret from its ciphertext and its key's fingerprint.
    pub(crate) async fn decrypt(&self, secret: &Encrypted) -> Result<Vec<u8>, Status> {
        let Encrypted { id, ciphertext, key } = secret;
        let value = self.key(*key).await?.decrypt(id, ciphertext);
        value.map_err(|error| Status::data_loss(format!("cannot decrypt {id}: {error}")))
    }

    /// Encrypts a secret with the cluster key, unless it already is.
    pub(crate) async fn reencrypt(&self, id: &SecretId) -> Result<(), Status> {
        let found = self.state.read(|state| Encrypted::of(&state.secrets, id).zip(state.secrets.key));
        let Some((secret, key)) = found.filter(|(secret, key)| secret.key != *key) else { return Ok(()) };
        let value = self.decrypt(&secret).await?;
        let ciphertext = self.key(key).await?.encrypt(id, &value).map_err(internal)?;
        let command = Command::Secret(SecretCommand::Reencrypt { id: secret.id, ciphertext, key });
        self.proposer().submit(command).await?;
        Ok(())
    }
}

/// A stored secret, with the fingerprint of the key that decrypts it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Encrypted {
    pub(crate) id: SecretId,
    pub(crate) ciphertext: String,
    pub(crate) key: Sha256Hash,
}

impl Encrypted {
    pub(crate) fn of(secrets: &Secrets, id: &SecretId) -> Option<Self> {
        Self::of_value(secrets, id, secrets.values.get(id)?)
    }

    pub(crate) fn of_value(secrets: &Secrets, id: &SecretId, secret: &Secret) -> Option<Self> {
        let key = secret.earlier_key.or(secrets.key)?;
        Some(Self { id: id.clone(), ciphertext: secret.ciphertext.clone(), key })
    }
}

/// Fetches each new key, and completes rotations while this server leads. Never returns.
pub async fn follow_cluster_key(server: Server) {
    // A staged or previous value may still have an earlier key when it becomes the current one.
    let newest = |secrets: &Secrets| (secrets.key, secrets.api_key, secrets.awaiting_reencryption().count());
    let mut logged = String::new();
    loop {
        let known = server.state.read(|state| newest(&state.secrets));
        match step(&server).await {
            Ok(true) => server.state.until(|state| newest(&state.secrets) != known).await,
            Ok(false) => tokio::time::sleep(FETCH_RETRY_DELAY).await,
            Err(status) => {
                if logged != status.message() {
                    status.message().clone_into(&mut logged);
                    tracing::warn!(reason = logged, "cannot fetch a key or re-encrypt a secret; retrying");
                }
                tokio::time::sleep(FETCH_RETRY_DELAY).await;
            }
        }
    }
}

/// Returns whether nothing is left to do.
async fn step(server: &Server) -> Result<bool, Status> {
    let (keys, waiting): (_, Vec<_>) = server
        .state
        .read(|state| (state.keys_in_use(), state.secrets.awaiting_reencryption().cloned().collect()));
    for key in keys {
        server.key(key).await?;
    }
    if server.log.raft_status().leader != Some(server.node) {
        return Ok(waiting.is_empty());
    }
    let mut result = Ok(true);
    for id in &waiting {
        match server.reencrypt(id).await {
            // A damaged secret must not hold up the others.
            Err(status) if status.code() == Code::DataLoss => result = Err(status),
            other => other?,
        }
    }
    if result.is_ok() && !waiting.is_empty() {
        tracing::info!(count = waiting.len(), "re-encrypted the remaining secrets");
    }
    result
}

#[cfg(test)]
mod tests {
    use blixard_pki::ClusterKey;

    use super::*;
    use crate::fencing::leader::tests::bench::Bench;

    #[tokio::test(start_paused = true)]
    async fn new_leader_reencrypts_all_but_a_damaged_secret() {
        let bench = Bench::elected(None);
        let server = Server { consensus: bench.log.clone(), ..bench.server.clone() };
        let [old, new] = [(), ()].map(|()| ClusterKey::generate().unwrap());
        let [damaged, intact]: [SecretId; 2] = ["a", "b"].map(|id| id.parse().unwrap());
        for command in [
            SecretCommand::AdoptKey { fingerprint: old.fingerprint() },
            SecretCommand::Set { id: damaged.clone(), ciphertext: "AAAA".to_owned() },
            SecretCommand::Set { id: intact.clone(), ciphertext: old.encrypt(&intact, b"value").unwrap() },
            SecretCommand::RotateKey { fingerprint: new.fingerprint() },
        ] {
            bench.log.append(Command::Secret(command));
        }
        for key in [&old, &new] {
            server.keyring.files().save_cluster_key(key).unwrap();
        }
        bench.log.led_by(Some(7), 2).await;
        assert!(!step(&server).await.unwrap(), "a follower waits for the leader");
        bench.log.led_by(Some(1), 3).await;
        assert_eq!(step(&server).await.unwrap_err().code(), Code::DataLoss);
        let secrets = server.state.read(|state| state.secrets.clone());
        assert_eq!(new.decrypt(&intact, &secrets.values[&intact].ciphertext).unwrap(), b"value");
        assert_eq!(secrets.awaiting_reencryption().collect::<Vec<_>>(), [&damaged]);
    }
}
