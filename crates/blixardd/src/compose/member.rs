//! Which cluster this node is in: the one it has joined, the one it is told to join, or its own.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use blixard_core::state_machine::state::{ClusterState, Role};
use blixard_pki::JoinToken;
use blixard_raft::{RaftNode, RaftOptions};
use blixard_server::Replica;
use blixard_types::NodeName;

use super::{RunError, leftovers, log};
use crate::config::Config;
use crate::identity::{FIRST_NODE, IdentityError, NodeFile, node_name};
use crate::net::cluster::Addresses;
use crate::net::join::{Applicant, join};

/// What the folder begins with in which a cluster of one is put aside.
const ASIDE: &str = "founded-";

/// Joins if that is to be done; none for a node that founds its cluster or has founded it.
pub(super) async fn membership(config: &Config, token: Option<String>) -> Result<Option<NodeFile>, RunError> {
    let data_dir = &config.storage.data_dir;
    let member = NodeFile::read(data_dir)?;
    log::is_not_lost(data_dir, member.as_ref())?;
    if member.is_some() {
        return Ok(member);
    }
    let Some(token) = token_of(config, token)? else {
        if !config.node.roles.contains(&Role::Server) {
            return Err(IdentityError::Homeless.into());
        }
        if !log::is_below(data_dir) {
            new_name(config)?;
            leftovers::no_keys(data_dir)?;
            leftovers::none(config).await?;
            leftovers::forget_epochs()?;
        }
        return Ok(None);
    };
    let token: JoinToken = token.parse()?;
    let name = new_name(config)?;
    if log::is_below(data_dir) {
        leave_own_cluster(config).await?;
    } else if has_given_up_own_cluster(data_dir) {
        // The attempt before this one found no server that let it in.
        leftovers::no_vms(config).await?;
    } else {
        leftovers::none(config).await?;
    }
    leftovers::forget_epochs()?;
    let applicant =
        Applicant { name, roles: config.node.roles.clone(), address: config.cluster.address().cloned() };
    let file = join(&token, &applicant, data_dir).await?;
    tracing::info!(node = %file.node, cluster = %file.cluster, "joined");
    Ok(Some(file))
}

/// The name that this node comes with.
fn new_name(config: &Config) -> Result<NodeName, IdentityError> {
    let name = node_name(config.node.name.clone())?;
    if name.is_number() { Err(IdentityError::Number(name)) } else { Ok(name) }
}

fn token_of(config: &Config, token: Option<String>) -> Result<Option<String>, RunError> {
    let Some(file) = config.cluster.join_file.as_ref().filter(|_| token.is_none()) else {
        return Ok(token);
    };
    let failed = |cause| RunError::TokenFile { file: file.display().to_string(), cause };
    fs::read_to_string(file).map(Some).map_err(failed)
}

/// A daemon that was started before it was told to join has founded a cluster of one. That is put aside,
/// unless somebody uses it.
async fn leave_own_cluster(config: &Config) -> Result<(), RunError> {
    let data_dir = &config.storage.data_dir;
    let replica = Arc::new(Replica::default());
    let raft = RaftNode::open(RaftOptions::new(FIRST_NODE, data_dir), replica.clone()).await?;
    let in_use = if log::founds_alone(&raft, FIRST_NODE).await? {
        let recovered = log::lead(&raft).await;
        recovered.map(|()| replica.read(is_in_use))
    } else {
        Ok(true)
    };
    raft.shutdown().await;
    if in_use? {
        return Err(IdentityError::InUse(data_dir.clone()).into());
    }
    // Also those of which its log does not know, or not any more: the next cluster would take a volume for its own.
    leftovers::no_vms(config).await?;
    let aside = data_dir.join(format!("{ASIDE}{}", replica.read(cluster_name)));
    fs::create_dir_all(&aside)?;
    log::put_aside(data_dir, &aside)?;
    tracing::info!(aside = %aside.display(), "the empty cluster of one is put aside");
    Ok(())
}

fn has_given_up_own_cluster(data_dir: &Path) -> bool {
    let there = fs::read_dir(data_dir).into_iter().flatten().flatten();
    there.into_iter().any(|entry| entry.file_name().to_string_lossy().starts_with(ASIDE))
}

fn is_in_use(state: &ClusterState) -> bool {
    let has_any = !state.vms.is_empty() || !state.volumes.is_empty() || !state.abandoned.is_empty();
    has_any || state.nodes.len() > 1 || state.registry.authority.is_some()
}

fn cluster_name(state: &ClusterState) -> String {
    state.identity.map_or_else(|| "unnamed".to_owned(), |identity| identity.cluster.to_string())
}

/// Where nodes are: as this node's configuration says; else as the state says; and before there is one, as the servers said
/// that let this node in.
pub(super) fn addresses(config: &Config, member: Option<&NodeFile>, replica: &Arc<Replica>) -> Addresses {
    let first = member.map(|member| member.servers.clone()).unwrap_or_default();
    let (peers, replica) = (config.cluster.peers.clone(), Arc::clone(replica));
    Arc::new(move |node| {
        let known = replica.read(|state| {
            let node = state.nodes.get(&node)?;
            peers.get(&node.name).or(node.address.as_ref()).cloned()
        });
        known.or_else(|| first.iter().find(|(id, _)| *id == node).map(|(_, address)| address.clone()))
    })
}

#[cfg(test)]
mod tests {
    use blixard_core::ports::UnixMillis;
    use blixard_core::ports::consensus::ReplicatedMachine as _;
    use blixard_core::state_machine::command::{Command, Envelope, MembershipCommand};
    use blixard_core::state_machine::state::{Creation, Volume, VolumeDisposition};
    use blixard_core::state_machine::version::SUPPORTED_VERSIONS;
    use blixard_proto::encode_envelope;
    use blixard_types::{ClusterId, Epoch, LogPosition, NodeId, RequestId, VmId, VolumeName};

    use super::*;

    #[test]
    fn a_cluster_of_one_is_in_use_as_long_as_it_has_a_volume() {
        let volume = || Volume {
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
    fn a_join_that_found_no_server_is_known_to_have_given_the_own_cluster_up() {
        let data_dir = tempfile::tempdir().unwrap();
        assert!(!has_given_up_own_cluster(data_dir.path()));
        fs::create_dir(data_dir.path().join("founded-0a")).unwrap();
        assert!(has_given_up_own_cluster(data_dir.path()));
    }

    #[test]
    fn a_server_that_has_moved_is_reached_where_the_configuration_says() {
        let replica = Arc::new(Replica::default());
        let commands = [
            Command::InitCluster { cluster: ClusterId([1; 16]), machine_version: SUPPORTED_VERSIONS.newest },
            Command::RegisterNode {
                node: NodeId(2),
                name: "beta".parse().unwrap(),
                roles: [Role::Server].into(),
            },
            Command::Membership(MembershipCommand::SetAddress {
                node: NodeId(2),
                address: "old:7440".parse().unwrap(),
            }),
        ];
        for (index, command) in (1_u8..).zip(commands) {
            let (request, at) = (RequestId([index; 16]), UnixMillis(1));
            let entry = encode_envelope(&Envelope { request, at, by: None, command }).unwrap();
            replica.apply(LogPosition { term: 1, index: index.into() }, &entry).unwrap();
        }
        let mut config = Config::default();
        let at =
            |config: &Config, node| addresses(config, None, &replica)(NodeId(node)).map(|at| at.to_string());
        assert_eq!(at(&config, 2).as_deref(), Some("old:7440"));
        config.cluster.peers = [("beta".parse().unwrap(), "10.0.0.12:7440".parse().unwrap())].into();
        assert_eq!(at(&config, 2).as_deref(), Some("10.0.0.12:7440"));
        assert_eq!(at(&config, 3), None);
    }
}
