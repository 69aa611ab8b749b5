//! Decides at startup whether this node resumes its cluster, joins one, or bootstraps its own.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use blixard_core::model::{ClusterState, Role};
use blixard_model::chain;
use blixard_pki::JoinToken;
use blixard_raft::{RaftNode, RaftOptions};
use blixard_server::StateStore;

use super::live_join::PendingJoin;
use super::{RunError, leftovers, log};
use crate::config::Config;
use crate::identity::{FIRST_NODE, IdentityError, NodeFile, new_node_name};
use crate::net::join::{Applicant, join};
use crate::transport::mesh::Addresses;

/// Prefix of the directory to which an unused single-node cluster is moved.
const ASIDE: &str = "founded-";

/// Joins a cluster if a token is given. Returns `None` for a node that bootstraps, or has bootstrapped, its cluster.
pub(super) async fn membership(config: &Config, token: Option<String>) -> Result<Option<NodeFile>, RunError> {
    let data_dir = &config.storage.data_dir;
    let member = NodeFile::read(data_dir)?;
    log::check_not_lost(data_dir, member.as_ref())?;
    if member.is_some() {
        PendingJoin::remove(data_dir)?;
        return Ok(member);
    }
    if let Some(token) = PendingJoin::read(data_dir)? {
        match join_with(config, &token).await {
            // The pending join can never succeed, for example because a VM was deployed just before the restart. Keep
            // the daemon running, because the operator needs it to fix the cause.
            Err(error) if error.is_final() => {
                tracing::error!(
                    error = chain(&error),
                    "cannot complete `blixard cluster join`; discarding its token"
                );
                PendingJoin::remove(data_dir)?;
            }
            joined => {
                let member = joined?;
                PendingJoin::remove(data_dir)?;
                return Ok(Some(member));
            }
        }
    }
    let Some(token) = token_of(config, token)? else {
        if !config.node.roles.contains(&Role::Server) {
            return Err(IdentityError::NoCluster.into());
        }
        if !log::is_below(data_dir) {
            new_node_name(config.node.name.clone())?;
            leftovers::no_keys(data_dir)?;
            leftovers::none(config).await?;
            leftovers::clear_epoch_tombstones()?;
        }
        return Ok(None);
    };
    join_with(config, &token).await.map(Some)
}

async fn join_with(config: &Config, token: &JoinToken) -> Result<NodeFile, RunError> {
    let data_dir = &config.storage.data_dir;
    let applicant = applicant(config)?;
    if log::is_below(data_dir) {
        leave_own_cluster(config).await?;
    } else if has_left_own_cluster(data_dir) {
        // An earlier join moved this node's own single-node cluster aside and then failed.
        leftovers::no_vms(config).await?;
    } else {
        leftovers::none(config).await?;
    }
    leftovers::clear_epoch_tombstones()?;
    let file = join(token, &applicant, data_dir).await?;
    tracing::info!(node = %file.node, cluster = %file.cluster, "joined the cluster");
    Ok(file)
}

pub(crate) fn applicant(config: &Config) -> Result<Applicant, IdentityError> {
    let (roles, address) = (config.node.roles.clone(), config.cluster.address().cloned());
    Ok(Applicant { name: new_node_name(config.node.name.clone())?, roles, address, rejoin: None })
}

fn token_of(config: &Config, token: Option<String>) -> Result<Option<JoinToken>, RunError> {
    if let Some(token) = token {
        return Ok(Some(token.parse()?));
    }
    let Some(path) = &config.cluster.join_file else { return Ok(None) };
    let file = path.display().to_string();
    let text =
        crate::file::read_text(path).map_err(|source| RunError::TokenFile { file: file.clone(), source })?;
    text.parse().map(Some).map_err(|source| RunError::TokenInFile { file, source })
}

/// Moves aside the single-node cluster that this daemon bootstrapped before it was given a token. Fails if that cluster
/// is in use.
async fn leave_own_cluster(config: &Config) -> Result<(), RunError> {
    let data_dir = &config.storage.data_dir;
    let state_store = Arc::new(StateStore::default());
    let raft = RaftNode::open(RaftOptions::new(FIRST_NODE, data_dir), state_store.clone()).await?;
    let in_use = if log::bootstrap_raft(&raft, FIRST_NODE).await? {
        let recovered = log::lead(&raft).await;
        recovered.map(|()| state_store.read(is_in_use))
    } else {
        Ok(true)
    };
    raft.shutdown().await;
    if in_use? {
        return Err(IdentityError::InUse(data_dir.clone()).into());
    }
    // Also check for guests and volumes that the Raft log does not list, because the cluster that this node joins would
    // reuse such a volume.
    leftovers::no_vms(config).await?;
    let aside = data_dir.join(format!("{ASIDE}{}", state_store.read(cluster_name)));
    fs::create_dir_all(&aside)?;
    log::move_aside(data_dir, &aside)?;
    tracing::info!(aside = %aside.display(), "moved the empty single-node cluster aside");
    Ok(())
}

fn has_left_own_cluster(data_dir: &Path) -> bool {
    let mut entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().starts_with(ASIDE))
}

/// Whether the cluster has VMs, volumes or a second node.
pub(crate) fn has_vms_or_peers(state: &ClusterState) -> bool {
    !state.vms.is_empty() || !state.volumes.is_empty() || !state.abandoned.is_empty() || state.nodes.len() > 1
}

pub(super) fn is_in_use(state: &ClusterState) -> bool {
    has_vms_or_peers(state) || state.registry.authority.is_some()
}

fn cluster_name(state: &ClusterState) -> String {
    state.identity.map_or_else(|| "unnamed".to_owned(), |identity| identity.cluster.to_string())
}

/// Resolves node addresses from `cluster.peers`, then from the cluster state, then from the server list received when
/// this node joined.
pub(super) fn addresses(
    config: &Config,
    member: Option<&NodeFile>,
    state_store: &Arc<StateStore>,
) -> Addresses {
    let first = member.map_or_default(|member| member.servers.clone());
    let (peers, state_store) = (config.cluster.peers.clone(), Arc::clone(state_store));
    Arc::new(move |node| {
        let known = state_store.read(|state| {
            let node = state.nodes.get(&node)?;
            peers.get(&node.name).or(node.address.as_ref()).cloned()
        });
        known.or_else(|| first.iter().find(|(id, _)| *id == node).map(|(_, address)| address.clone()))
    })
}

#[cfg(test)]
mod tests {
    use blixard_core::cluster::state::version::SUPPORTED_VERSIONS;
    use blixard_core::model::command::{Command, MembershipCommand};
    use blixard_core::model::{Creation, Volume, VolumeDisposition};
    use blixard_core::time::UnixMillis;
    use blixard_model::{ClusterId, Epoch, NodeId, VmId, VolumeName};

    use super::*;

    #[test]
    fn cluster_with_volume_is_in_use() {
        let volume = || Volume {
            identity: None,
            before_import: None,
            measured_mib: None,
            measured_files: None,
            last_use: None,
            rbd: None,
            node: FIRST_NODE,
            instance: Epoch(1),
            size_mib: 1,
            image: "data.img".to_owned(),
            made: Creation::Created,
            disposition: VolumeDisposition::Keep,
        };
        let (vm, name): (VmId, VolumeName) = ("db".parse().unwrap(), "data".parse().unwrap());
        let mut state = ClusterState::default();
        assert!(!is_in_use(&state));
        state.volumes.insert(vm.clone(), [(name.clone(), volume())].into());
        assert!(is_in_use(&state));
        state.volumes.clear();
        state.abandoned.insert(vm, vec![(name, volume())]);
        assert!(is_in_use(&state));
    }

    #[test]
    fn moved_aside_cluster_is_detected() {
        let data_dir = tempfile::tempdir().unwrap();
        assert!(!has_left_own_cluster(data_dir.path()));
        fs::create_dir(data_dir.path().join("founded-0a")).unwrap();
        assert!(has_left_own_cluster(data_dir.path()));
    }

    #[test]
    fn configured_peer_address_overrides_state() {
        let state_store = Arc::new(StateStore::default());
        let node = NodeId(2);
        for command in [
            Command::InitCluster { cluster: ClusterId([1; 16]), machine_version: SUPPORTED_VERSIONS.newest },
            Command::RegisterNode { node, name: "beta".parse().unwrap(), roles: [Role::Server].into() },
            Command::Membership(MembershipCommand::SetAddress { node, address: "old:7440".parse().unwrap() }),
        ] {
            crate::cluster_backup::apply(&state_store, command, UnixMillis(1)).unwrap();
        }
        let mut config = Config::default();
        let at = |config: &Config, node| {
            addresses(config, None, &state_store)(NodeId(node)).map(|at| at.to_string())
        };
        assert_eq!(at(&config, 2).as_deref(), Some("old:7440"));
        config.cluster.peers = [("beta".parse().unwrap(), "10.0.0.12:7440".parse().unwrap())].into();
        assert_eq!(at(&config, 2).as_deref(), Some("10.0.0.12:7440"));
        assert_eq!(at(&config, 3), None);
    }
}
