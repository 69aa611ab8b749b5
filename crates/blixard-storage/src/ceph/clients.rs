//! Fences an image. Ceph's exclusive lock does not: a client that has lost it can ask for it again.
//!
//! An object beside the image lists the epoch and the address of each client, as keys. Every host first adds a key, and
//! then reads the list. So of two hosts, either the later one blocklists the other's client, or the earlier one sees the
//! later epoch and stops before its guest can use the image.

use blixard_core::ports::copies::CopyError;
use blixard_model::Epoch;
use futures_util::future::try_join_all;
use serde::Deserialize;

use super::{CEPH, Ceph, RADOS, RBD, unusable};

/// A year. A frozen host could write again after that time.
const BLOCKED_SECONDS: &str = "31536000";

/// A key: `EPOCH`, or `EPOCH ADDRESS`.
struct Client {
    key: String,
    epoch: u64,
}

fn list_of(image: &str) -> String {
    format!("blixard_clients.{image}")
}

impl Ceph {
    async fn add_key(&self, image: &str, key: &str) -> Result<(), CopyError> {
        self.run(image, RADOS, &["setomapval", &list_of(image), key, "1"]).await.map(drop)
    }

    /// Fails if the list has a later epoch than `local_epoch`.
    async fn clients(&self, image: &str, local_epoch: Option<Epoch>) -> Result<Vec<Client>, CopyError> {
        let listed = self.run(image, RADOS, &["listomapkeys", &list_of(image)]).await?;
        let client =
            |key: &str| Some(Client { key: key.to_owned(), epoch: key.split(' ').next()?.parse().ok()? });
        let clients: Vec<Client> = String::from_utf8_lossy(&listed).lines().filter_map(client).collect();
        if let Some(later) =
            clients.iter().find(|client| local_epoch.is_some_and(|epoch| client.epoch > epoch.0))
        {
            return Err(unusable(image, format!("the VM has used it in the later epoch {}", later.epoch)));
        }
        Ok(clients)
    }

    /// Blocklists every client on the list. Returns the keys that are no longer needed.
    pub(super) async fn block_clients(
        &self,
        image: &str,
        local_epoch: Option<Epoch>,
    ) -> Result<Vec<String>, CopyError> {
        let announced = local_epoch.map_or(0, |epoch| epoch.0).to_string();
        self.add_key(image, &announced).await?;
        let keys: Vec<String> =
            self.clients(image, local_epoch).await?.into_iter().map(|client| client.key).collect();
        for (_, address) in keys.iter().filter_map(|key| key.split_once(' ')) {
            self.run(image, CEPH, &["osd", "blocklist", "add", address, BLOCKED_SECONDS]).await?;
        }
        Ok(keys.into_iter().filter(|key| *key != announced).collect())
    }

    /// Lists the client that has just opened the image, in place of the `blocked` ones.
    pub(super) async fn record_client(
        &self,
        image: &str,
        epoch: Epoch,
        blocked: &[String],
    ) -> Result<(), CopyError> {
        #[derive(Deserialize)]
        struct Status {
            watchers: Vec<Watcher>,
        }
        #[derive(Deserialize)]
        struct Watcher {
            address: String,
        }
        let status = self.run(image, RBD, &["status", "--format=json", image]).await?;
        let status: Status =
            serde_json::from_slice(&status).map_err(|error| unusable(image, error.to_string()))?;
        let is_blocked = |address: &str| blocked.iter().any(|key| key.ends_with(&format!(" {address}")));
        let new: Vec<Watcher> =
            status.watchers.into_iter().filter(|watcher| !is_blocked(&watcher.address)).collect();
        if new.is_empty() {
            return Err(unusable(image, "Ceph does not list its client"));
        }
        for Watcher { address } in new {
            self.add_key(image, &format!("{} {address}", epoch.0)).await?;
        }
        let list = list_of(image);
        let removals: Vec<_> = blocked.iter().map(|key| ["rmomapkey", &list, key]).collect();
        let removals: Vec<_> = removals.iter().map(|arguments| self.run(image, RADOS, arguments)).collect();
        tokio::try_join!(self.clients(image, Some(epoch)), try_join_all(removals)).map(drop)
    }

    pub(super) async fn forget_clients(&self, image: &str) -> Result<(), CopyError> {
        self.run(image, RADOS, &["rm", &list_of(image)]).await.map(drop)
    }
}
