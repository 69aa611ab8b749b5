//! What a node says of itself: the founder in a cluster of one, and every server of a larger one.

use std::time::Duration;

use blixard_core::state_machine::apply::Rejection;
use blixard_core::state_machine::command::{Command, MembershipCommand};
use blixard_core::state_machine::state::{ClusterState, Roles};
use blixard_core::state_machine::version::SUPPORTED_VERSIONS;
use blixard_types::{ClusterId, NodeAddress, NodeId, NodeName};

use crate::proposer::Proposer;
use crate::{ProposeFailure, Server};

/// Gives the cluster an identity if it has none, and makes this node a member with this name and
/// these roles. Does nothing where all is so already.
///
/// # Errors
/// When the log does not take the commands, or when another node has the name.
pub async fn found_cluster(server: &Server, name: &NodeName, roles: &Roles) -> Result<(), ProposeFailure> {
    let proposer = server.proposer();
    if server.replica.read(|state| state.identity.is_none()) {
        let cluster = ClusterId(server.entropy.id());
        match proposer
            .propose(
                proposer.fresh_request(),
                Command::InitCluster { cluster, machine_version: SUPPORTED_VERSIONS.newest },
            )
            .await
        {
            Ok(_) => tracing::info!(%cluster, "a new cluster"),
            Err(ProposeFailure::Rejected(Rejection::AlreadyInitialised)) => {}
            Err(failure) => return Err(failure),
        }
    }
    let (node, name, roles) = (server.node, name.clone(), roles.clone());
    if server.replica.read(|state| state.nodes.contains_key(&node)) {
        // What stands against the name is said by `announce`, and no reason not to serve.
        introduce(server, &proposer, &Introduction { node, name, roles, address: None }).await?;
    } else {
        proposer.propose(proposer.fresh_request(), Command::RegisterNode { node, name, roles }).await?;
    }
    Ok(())
}

/// How a node is configured.
pub(crate) struct Introduction {
    pub(crate) node: NodeId,
    pub(crate) name: NodeName,
    pub(crate) roles: Roles,
    /// Unless nobody has to know.
    pub(crate) address: Option<NodeAddress>,
}

/// Says what of it the cluster knows otherwise. A name that another node has is not proposed, and holds nothing else up: the
/// node keeps the one before, and gives why.
pub(crate) async fn introduce(
    server: &Server,
    proposer: &Proposer,
    wanted: &Introduction,
) -> Result<Option<Rejection>, ProposeFailure> {
    let node = wanted.node;
    let (known, other) = server.replica.read(|state| {
        let called_so = state.node_by_name(&wanted.name).map(|(other, _)| other);
        (state.nodes.get(&node).cloned(), called_so.filter(|&other| other != node))
    });
    // A node that was removed has nothing to say.
    let Some(known) = known else { return Ok(None) };
    let name = if other.is_some() { &known.name } else { &wanted.name };
    if known.name != *name || known.roles != wanted.roles {
        let (name, roles) = (name.clone(), wanted.roles.clone());
        proposer.propose(proposer.fresh_request(), Command::RegisterNode { node, name, roles }).await?;
    }
    if let Some(address) = wanted.address.clone().filter(|here| known.address.as_ref() != Some(here)) {
        let command = Command::Membership(MembershipCommand::SetAddress { node, address });
        proposer.propose(proposer.fresh_request(), command).await?;
    }
    Ok(other.map(|other| Rejection::NameTaken { name: wanted.name.clone(), other }))
}

/// Makes known by which key this node signs what it builds. Without that nothing of it is accepted.
///
/// # Errors
/// When the log does not take the command.
pub async fn announce_key(server: &Server) -> Result<(), ProposeFailure> {
    let Some(builder) = &server.builder else { return Ok(()) };
    let (node, key) = (server.node, builder.signer.key());
    let known = |state: &ClusterState| state.nodes.get(&node).is_some_and(|node| node.key == Some(key));
    if server.replica.read(known) {
        return Ok(());
    }
    let proposer = server.proposer();
    proposer.propose(proposer.fresh_request(), Command::SetNodeKey { node, key }).await?;
    Ok(())
}

/// Says which rules this program knows: the cluster goes by newer ones once every server has.
async fn announce_version(server: &Server) -> Result<(), ProposeFailure> {
    let (node, newest) = (server.node, SUPPORTED_VERSIONS.newest);
    if server.replica.read(|state| state.has_announced(node, newest)) {
        return Ok(());
    }
    let proposer = server.proposer();
    proposer.propose(proposer.fresh_request(), Command::AnnounceVersion { node, newest }).await?;
    let active = server.replica.read(|state| state.machine_version);
    if active < newest {
        tracing::info!(%active, %newest, "newer rules are known here, and wait until every server knows them");
    }
    Ok(())
}

/// Pause before it is said again.
const AGAIN: Duration = Duration::from_secs(2);
/// Pause before it is looked again whether a name is free.
const NAME_AGAIN: Duration = Duration::from_secs(30);

/// Says once what is configured here now, if the cluster knows it otherwise: name, roles, address. Goes on while another
/// node has the name.
pub async fn announce(server: Server, name: NodeName, roles: Roles) {
    let mut told = None;
    loop {
        let pause = match attempt(&server, &name, &roles).await {
            Ok(None) => return,
            Ok(Some(taken)) | Err(ProposeFailure::Rejected(taken @ Rejection::NameTaken { .. })) => {
                if told.as_ref() != Some(&taken) {
                    tracing::error!(reason = %taken, "this node keeps its name of before; change `node.name` here or there");
                    told = Some(taken);
                }
                NAME_AGAIN
            }
            Err(ProposeFailure::Rejected(rejection)) => {
                tracing::error!(%rejection, "the cluster refuses what is configured here");
                return;
            }
            Err(failure) => {
                tracing::debug!(%failure, "the cluster cannot be told of this node yet");
                AGAIN
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Gives why the name is not as it is configured.
async fn attempt(
    server: &Server,
    name: &NodeName,
    roles: &Roles,
) -> Result<Option<Rejection>, ProposeFailure> {
    if server.consensus.linearize().await.is_err() {
        return Err(blixard_core::ports::consensus::ProposeError::NoQuorum.into());
    }
    let node = server.node;
    if server.replica.read(|state| !state.nodes.contains_key(&node)) {
        return Ok(None);
    }
    // Without an authority nobody comes, and `cluster init` says where this node is.
    let authority = server.replica.read(|state| state.registry.authority.is_some());
    let address = server.address.clone().filter(|_| authority);
    let (name, roles) = (name.clone(), roles.clone());
    let taken = introduce(server, &server.proposer(), &Introduction { node, name, roles, address }).await?;
    announce_key(server).await?;
    announce_version(server).await?;
    Ok(taken)
}

#[cfg(test)]
mod tests {
    use blixard_core::state_machine::state::Role;
    use blixard_types::Sha256Hash;
    use tokio::task::JoinSet;

    use super::*;
    use crate::leader::leases::tests::bench::{Bench, HERE, HOST};

    fn register(node: NodeId, name: &str, role: Role) -> Command {
        Command::RegisterNode { node, name: name.parse().unwrap(), roles: [role].into() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_that_is_taken_holds_up_nothing_but_the_name() {
        let bench = Bench::elected(None);
        let (cluster, host) = (ClusterId([1; 16]), NodeId(HOST));
        let fingerprint = Sha256Hash([7; 32]);
        bench.elsewhere.append(Command::InitCluster { cluster, machine_version: SUPPORTED_VERSIONS.newest });
        bench.elsewhere.append(register(HERE, "n1", Role::Server));
        bench.log.append(Command::Membership(MembershipCommand::AdoptAuthority { fingerprint }));
        let address: NodeAddress = "here:7440".parse().unwrap();
        let server = Server { address: Some(address.clone()), ..bench.server.clone() };
        let mut announcing = JoinSet::new();
        announcing.spawn(announce(server, "n3".parse().unwrap(), [Role::Server].into()));

        bench.elsewhere.end_round(Ok(())).await;

        let said = bench.elsewhere.commands();
        let moved = Command::Membership(MembershipCommand::SetAddress { node: HERE, address });
        assert!(said.contains(&moved), "{said:?}");
        assert!(said.iter().any(|command| matches!(command, Command::AnnounceVersion { .. })), "{said:?}");
        let renamed = register(HERE, "n3", Role::Server);
        assert!(!said.contains(&renamed), "{said:?}");
        bench.log.append(register(host, "another", Role::Host));
        tokio::time::advance(NAME_AGAIN).await;
        bench.elsewhere.end_round(Ok(())).await;
        assert!(bench.elsewhere.commands().contains(&renamed), "the name is free now");
    }
}
