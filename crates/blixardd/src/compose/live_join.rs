//! `LocalService.JoinCluster`: joins a running, empty single-node cluster to another cluster.
//!
//! ```text
//! check ─▶ the cluster admits this node ─▶ store the token ─▶ respond ─▶ restart ─▶ join with the stored token
//! ```
//! Admission comes first, so that its errors reach the caller while nothing has changed here. The restart repeats it
//! with the same key, and only then replaces the log.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use blixard_api::hint::with_hint;
use blixard_api::v1::local_service_server::LocalService;
use blixard_api::v1::{JoinClusterRequest, JoinClusterResponse};
use blixard_convert::random_id;
use blixard_model::{ClusterId, chain};
use blixard_pki::{JoinToken, KeyFiles};
use blixard_server::{LocalUser, StateStore};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Notify};
use tonic::{Request, Response, Status};

use super::{RunError, leftovers, member};
use crate::config::Config;
use crate::file::{self, ignore_missing};
use crate::identity::reset_steps;
use crate::net::join::{JoinError, request_admission};

/// Time for the response to `blixard cluster join` to reach the caller before the daemon restarts.
const RESTART_DELAY: Duration = Duration::from_millis(300);

/// The contents of `join.json` in the data directory. The file exists only while a join is incomplete.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PendingJoin {
    version: u32,
    token: String,
}

impl PendingJoin {
    const VERSION: u32 = 1;

    fn path(data_dir: &Path) -> PathBuf {
        data_dir.join("join.json")
    }

    fn error(data_dir: &Path, source: io::Error) -> RunError {
        RunError::PendingJoin { file: Self::path(data_dir).display().to_string(), source }
    }

    pub(super) fn read(data_dir: &Path) -> Result<Option<JoinToken>, RunError> {
        let failed = |source| Self::error(data_dir, source);
        let pending: Option<Self> = file::read(&Self::path(data_dir), Self::VERSION).map_err(failed)?;
        pending.map(|pending| pending.token.parse().map_err(io::Error::other)).transpose().map_err(failed)
    }

    fn write(data_dir: &Path, token: &JoinToken) -> Result<(), RunError> {
        let pending = Self { version: Self::VERSION, token: token.to_string() };
        file::write(&Self::path(data_dir), &pending).map_err(|source| Self::error(data_dir, source))
    }

    pub(super) fn remove(data_dir: &Path) -> Result<(), RunError> {
        ignore_missing(fs::remove_file(Self::path(data_dir))).map_err(|source| Self::error(data_dir, source))
    }
}

pub(super) struct LocalApi {
    config: Config,
    /// The state of this node's own single-node cluster, or `None` if the node has joined another cluster.
    own_cluster: Option<Arc<StateStore>>,
    /// Whether a `blixard cluster join` request was accepted. The lock serialises these requests.
    accepted: Mutex<bool>,
    restart: Notify,
}

impl LocalApi {
    pub(super) fn new(config: &Config, own_cluster: Option<Arc<StateStore>>) -> Arc<Self> {
        let config = config.clone();
        Arc::new(Self { config, own_cluster, accepted: Mutex::new(false), restart: Notify::new() })
    }

    /// Returns when the daemon must restart to complete a join.
    pub(super) async fn restart_requested(&self) {
        self.restart.notified().await;
        tokio::time::sleep(RESTART_DELAY).await;
    }

    fn check_can_join(&self) -> Result<(), Status> {
        let refused = |text: &str, hint: &str| Err(with_hint(Status::failed_precondition(text), hint));
        let start_over = format!("{}; then start blixardd again", reset_steps(&self.config.storage.data_dir));
        let Some(state_store) = &self.own_cluster else {
            let hint = format!(
                "after a recovery, run `blixardd rejoin`; to join another cluster, remove this node with `blixard node remove`, {start_over}"
            );
            return refused("this node has already joined a cluster", &hint);
        };
        if state_store.read(|state| state.registry.authority.is_some()) {
            let hint =
                format!("run this command on the new node; to discard this node's cluster, {start_over}");
            let text = "this node has its own cluster, because `blixard cluster init` was run on it";
            return refused(text, &hint);
        }
        if state_store.read(member::is_in_use) {
            let hint = format!(
                "let the other machines join this node; or {start_over}; `blixard vm delete --volumes` would destroy the data"
            );
            return refused("this node has VMs or volumes, which cannot move to another cluster", &hint);
        }
        if self.config.cluster.listen.is_none() {
            let hint = "set `cluster.listen` in /etc/blixard/blixardd.toml, restart blixardd, and join again";
            return refused("this node does not listen for other nodes", hint);
        }
        Ok(())
    }

    async fn join(&self, token: &JoinToken) -> Result<JoinClusterResponse, RunError> {
        let data_dir = &self.config.storage.data_dir;
        leftovers::no_vms(&self.config).await?;
        let applicant = member::applicant(&self.config)?;
        let response = request_admission(token, &applicant, &KeyFiles::below(data_dir).next_key()?).await?;
        let cluster =
            random_id("cluster_id", &response.cluster_id).map_err(|error| JoinError::Answer(error.into()))?;
        PendingJoin::write(data_dir, token)?;
        let (cluster_id, node_name) = (ClusterId(cluster).to_string(), applicant.name.to_string());
        Ok(JoinClusterResponse { cluster_id, node: response.node, node_name })
    }
}

#[tonic::async_trait]
impl LocalService for LocalApi {
    async fn join_cluster(
        &self,
        request: Request<JoinClusterRequest>,
    ) -> Result<Response<JoinClusterResponse>, Status> {
        // Only root may join this machine to a cluster. That cluster will control this machine, so membership in
        // `api.group` is not enough.
        if !matches!(request.extensions().get::<LocalUser>(), Some(LocalUser(0))) {
            let status = Status::permission_denied("only root may join a cluster");
            return Err(with_hint(status, "run the command with sudo"));
        }
        let token = request.get_ref().token.parse::<JoinToken>();
        let token = token.map_err(|error| Status::invalid_argument(chain(&error)))?;
        let mut accepted = self.accepted.lock().await;
        if *accepted {
            return Err(Status::failed_precondition("this node is already joining a cluster"));
        }
        self.check_can_join()?;
        let response = self.join(&token).await.map_err(status)?;
        *accepted = true;
        self.restart.notify_one();
        Ok(Response::new(response))
    }
}

fn status(error: RunError) -> Status {
    match error {
        RunError::Join(JoinError::Refused { reason, hint }) => {
            let status = Status::failed_precondition(format!("the cluster rejected this node: {reason}"));
            match hint {
                Some(hint) => with_hint(status, &hint),
                None => status,
            }
        }
        RunError::Join(JoinError::NotYet(_)) => with_hint(
            Status::failed_precondition(chain(&error)),
            "check that this machine can reach the servers' addresses, and run the command again",
        ),
        _ => Status::failed_precondition(chain(&error)),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use blixard_model::Sha256Hash;
    use blixard_pki::TokenSecret;

    use super::*;

    fn token() -> JoinToken {
        let addresses = vec!["127.0.0.1:1".parse().unwrap()];
        let fingerprint = Sha256Hash([1; 32]);
        JoinToken { secret: TokenSecret([9; 32]), fingerprint, addresses, pins: Vec::new() }
    }

    #[test]
    fn pending_token_is_private_and_removable() {
        let dir = tempfile::tempdir().unwrap();
        PendingJoin::write(dir.path(), &token()).unwrap();
        assert_eq!(fs::metadata(PendingJoin::path(dir.path())).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(PendingJoin::read(dir.path()).unwrap(), Some(token()));
        PendingJoin::remove(dir.path()).unwrap();
        assert_eq!(PendingJoin::read(dir.path()).unwrap(), None);
    }

    #[tokio::test]
    async fn join_is_refused_before_contacting_cluster() {
        let valid = token().to_string();
        for (uid, text, has_joined, expected) in [
            (1000, valid.as_str(), false, "only root"),
            (0, "swordfish", false, "invalid join token"),
            (0, valid.as_str(), true, "already joined"),
            (0, valid.as_str(), false, "does not listen"),
        ] {
            let api = LocalApi::new(&Config::default(), (!has_joined).then(Arc::default));
            let mut request = Request::new(JoinClusterRequest { token: text.to_owned() });
            request.extensions_mut().insert(LocalUser(uid));
            let refused = api.join_cluster(request).await.unwrap_err();
            assert!(refused.message().contains(expected), "{refused}");
        }
    }
}
