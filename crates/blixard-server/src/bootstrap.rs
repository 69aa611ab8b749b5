//! Registers this node in the replicated state: bootstraps a new cluster, and keeps a server's record up to date.

use std::time::Duration;

use blixard_api::v1::AnnounceRequest;
use blixard_api::v1::peer_service_client::PeerServiceClient;
use blixard_core::cluster::state::version::{SUPPORTED_VERSIONS, StateMachineVersion};
use blixard_core::model::command::{Command, MembershipCommand};
use blixard_core::model::rejection::{MembershipRejection, Rejection};
use blixard_core::model::{ClusterState, Feature, Roles};
use blixard_model::{ClusterId, NodeAddress, NodeId, NodeName};

use crate::Server;
use crate::proposer::{ProposeFailure, Proposer};

/// Initialises the cluster if it has no identity yet, and registers this node with the given name and roles.
/// Idempotent.
/// Fails if a proposal fails or another node has the name.
pub async fn found_cluster(server: &Server, name: &NodeName, roles: &Roles) -> Result<(), ProposeFailure> {
    let proposer = server.proposer();
    if server.state.read(|state| state.identity.is_none()) {
        let cluster = ClusterId(server.entropy.id());
        let command = Command::InitCluster { cluster, machine_version: SUPPORTED_VERSIONS.newest };
        match proposer.submit(command).await {
            Ok(_) => tracing::info!(%cluster, "initialised a new cluster"),
            Err(ProposeFailure::Rejected(Rejection::AlreadyInitialised)) => {}
            Err(failure) => return Err(failure),
        }
    }
    let node = server.node;
    let name = name.clone();
    let roles = roles.clone();
    if server.state.read(|state| state.nodes.contains_key(&node)) {
        // If another node has this node's name, the server still runs. `announce` logs it.
        introduce(server, &proposer, &Introduction { node, name, roles, address: None }).await?;
    } else {
        proposer.submit(Command::RegisterNode { node, name, roles }).await?;
    }
    Ok(())
}

/// A node's configured name, roles and address.
pub(crate) struct Introduction {
    pub(crate) node: NodeId,
    pub(crate) name: NodeName,
    pub(crate) roles: Roles,
    /// The address at which other nodes reach this one, or `None` if none needs it.
    pub(crate) address: Option<NodeAddress>,
}

/// Updates this node's record in the cluster state with the configured settings that differ from it. If another node
/// has the wanted name, or the policy reserves it, this node keeps its current name, the other settings are still
/// proposed, and the refusal is returned.
pub(crate) async fn introduce(
    server: &Server,
    proposer: &Proposer,
    wanted: &Introduction,
) -> Result<Option<Rejection>, ProposeFailure> {
    let node = wanted.node;
    let (known, other) = server.state.read(|state| {
        let namesake = state.node_by_name(&wanted.name).map(|(other, _)| other);
        (state.nodes.get(&node).cloned(), namesake.filter(|&other| other != node))
    });
    // A removed node must not register itself again.
    let Some(known) = known else { return Ok(None) };
    let is_allowed = server.state.read(|state| {
        state.access.policy.as_ref().is_none_or(|policy| policy.allows_rename(&known.name, &wanted.name))
            && (known.name == wanted.name || !state.reserves(&wanted.name))
    });
    let reserved =
        || MembershipRejection::RenameReserved { from: known.name.clone(), to: wanted.name.clone() };
    let taken = other.map(|other| Rejection::NameTaken { name: wanted.name.clone(), other });
    let refusal = taken.or_else(|| (!is_allowed).then(|| reserved().into()));
    let name = if refusal.is_some() { &known.name } else { &wanted.name };
    if known.name != *name || known.roles != wanted.roles {
        let name = name.clone();
        let roles = wanted.roles.clone();
        proposer.submit(Command::RegisterNode { node, name, roles }).await?;
    }
    if let Some(address) = wanted.address.clone().filter(|here| known.address.as_ref() != Some(here)) {
        let command = Command::Membership(MembershipCommand::SetAddress { node, address });
        proposer.submit(command).await?;
    }
    Ok(refusal)
}

/// Publishes the public key with which this node signs its builds. The cluster rejects deployments built on this node
/// until the key is published.
pub async fn announce_key(server: &Server) -> Result<(), ProposeFailure> {
    let Some(builder) = &server.builder else { return Ok(()) };
    let node = server.node;
    let key = builder.signer.key();
    let known = |state: &ClusterState| state.nodes.get(&node).is_some_and(|node| node.key == Some(key));
    if server.state.read(known) {
        return Ok(());
    }
    server.proposer().submit(Command::SetNodeKey { node, key }).await?;
    Ok(())
}

/// Announces the newest version of the replicated state machine that this binary supports. The cluster switches to a
/// version once every server has announced it.
async fn announce_version(server: &Server, hold: Option<StateMachineVersion>) -> Result<(), ProposeFailure> {
    let node = server.node;
    let active = server.state.read(|state| state.machine_version);
    let newest =
        hold.map_or(SUPPORTED_VERSIONS.newest, |hold| hold.max(active).min(SUPPORTED_VERSIONS.newest));
    if newest < SUPPORTED_VERSIONS.newest {
        tracing::warn!(version = %newest, "the upgrade is held; remove `cluster.hold_version` to finish it");
    }
    if !server.state.read(|state| state.has_announced(node, newest)) {
        server.proposer().submit(Command::AnnounceVersion { node, newest }).await?;
    }
    let active = server.state.read(|state| state.machine_version);
    if let Err(error) = server.state.read(|state| state.require(Feature::Changes)) {
        tracing::error!(hint = error.hint(), "the cluster accepts no changes until its upgrade is finished");
    } else if active < newest {
        tracing::info!(%active, %newest, "state machine upgrade is waiting for the other servers");
    }
    Ok(())
}

/// Delay before this node retries announcing itself to the cluster.
const ANNOUNCE_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Delay before checking again whether another node still has this node's configured name.
const NAME_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Updates this node's record to the configured name, roles and address. Retries while another node has the name.
/// `hold` keeps the cluster from switching to a later state machine version.
pub async fn announce(server: Server, name: NodeName, roles: Roles, hold: Option<StateMachineVersion>) {
    let mut last_logged = None;
    loop {
        let pause = match attempt(&server, &name, &roles, hold).await {
            Ok(None) => return,
            Ok(Some(taken)) | Err(ProposeFailure::Rejected(taken @ Rejection::NameTaken { .. })) => {
                if last_logged.as_ref() != Some(&taken) {
                    tracing::error!(reason = %taken, "cannot rename this node; it keeps its name until `node.name` is unique and allowed");
                    last_logged = Some(taken);
                }
                NAME_RETRY_DELAY
            }
            Err(ProposeFailure::Rejected(rejection)) => {
                tracing::error!(%rejection, "the cluster rejected this node's configuration");
                return;
            }
            Err(failure) => {
                tracing::debug!(%failure, "cannot announce this node yet; retrying");
                ANNOUNCE_RETRY_DELAY
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Has another server record this one's address. Until then, the log may go to an earlier one, and nothing can be proposed here.
async fn send_address(server: &Server, name: &NodeName) {
    let Some(address) = &server.address else { return };
    for other in server.other_servers() {
        let request = AnnounceRequest { name: name.to_string(), address: Some(address.to_string()) };
        let call =
            async { PeerServiceClient::new(server.peers.channel(other).await?).announce(request).await };
        if let Ok(Ok(_)) = tokio::time::timeout(ANNOUNCE_RETRY_DELAY, call).await {
            return;
        }
    }
}

/// Makes one attempt to update this node's record in the cluster state. Returns the name conflict, if there is one.
async fn attempt(
    server: &Server,
    name: &NodeName,
    roles: &Roles,
    hold: Option<StateMachineVersion>,
) -> Result<Option<Rejection>, ProposeFailure> {
    if server.consensus.linearize().await.is_err() {
        send_address(server, name).await;
        return Err(blixard_core::ports::consensus::ProposeError::NoQuorum.into());
    }
    let node = server.node;
    if server.state.read(|state| !state.nodes.contains_key(&node)) {
        return Ok(None);
    }
    // Record this node's address only once the cluster has a certificate authority. No node can join before that, and
    // `cluster init` records the address itself.
    let has_authority = server.state.read(|state| state.registry.authority.is_some());
    let address = if has_authority { server.address.clone() } else { None };
    let name = name.clone();
    let roles = roles.clone();
    let taken = introduce(server, &server.proposer(), &Introduction { node, name, roles, address }).await?;
    announce_key(server).await?;
    announce_version(server, hold).await?;
    Ok(taken)
}

#[cfg(test)]
mod tests {
    use blixard_core::model::Role;
    use blixard_model::Sha256Hash;
    use tokio::task::JoinSet;

    use super::*;
    use crate::fencing::leader::tests::bench::{Bench, HERE, HOST};
    use crate::tests::init_cluster;

    fn register(node: NodeId, name: &str, role: Role) -> Command {
        Command::RegisterNode { node, name: name.parse().unwrap(), roles: [role].into() }
    }

    #[tokio::test(start_paused = true)]
    async fn name_conflict_does_not_block_other_announcements() {
        let bench = Bench::elected(None);
        let fingerprint = Sha256Hash([7; 32]);
        bench.elsewhere.append(init_cluster());
        bench.elsewhere.append(register(HERE, "n1", Role::Server));
        bench.log.append(Command::Membership(MembershipCommand::AdoptAuthority { fingerprint }));
        let address: NodeAddress = "here:7440".parse().unwrap();
        let server = Server { address: Some(address.clone()), ..bench.server.clone() };
        let mut announcing = JoinSet::new();
        announcing.spawn(announce(server, "n3".parse().unwrap(), [Role::Server].into(), None));

        bench.elsewhere.end_round(Ok(())).await;

        let proposed = bench.elsewhere.commands();
        let moved = Command::Membership(MembershipCommand::SetAddress { node: HERE, address });
        assert!(proposed.contains(&moved), "{proposed:?}");
        assert!(
            proposed.iter().any(|command| matches!(command, Command::AnnounceVersion { .. })),
            "{proposed:?}"
        );
        let renamed = register(HERE, "n3", Role::Server);
        assert!(!proposed.contains(&renamed), "{proposed:?}");
        bench.log.append(register(NodeId(HOST), "another", Role::Host));
        tokio::time::advance(NAME_RETRY_DELAY).await;
        bench.elsewhere.end_round(Ok(())).await;
        assert!(bench.elsewhere.commands().contains(&renamed), "the name is free now");
    }
}
