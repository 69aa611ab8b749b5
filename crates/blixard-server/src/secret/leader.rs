//! Replaces the keys that a removed server has: the certificate authority first, and the cluster key last.
//!
//! A new key for the API revokes all tokens, so it is left to an admin if there are any.

use std::time::Duration;

use blixard_core::model::command::{Command, SecretCommand};
use blixard_core::model::{ClusterState, Departure, Role};
use tonic::Status;

use crate::leader::duties::Duty;
use crate::{Server, keyring};

/// The time in which the removed node can learn of its removal. After the rotation, it trusts no answer.
const FAREWELL: Duration = Duration::from_secs(3);

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Wait,
    Authority { restart: bool },
    ApiKey,
    ClusterKey,
}

pub(crate) fn duty() -> Duty {
    Duty::new("key-rotation", run).only_if(|state| state.registry.cluster_key_exposed)
}

fn next_step(state: &ClusterState) -> Step {
    let registry = &state.registry;
    let is_server_leaving = state
        .nodes
        .values()
        .any(|node| node.roles.contains(&Role::Server) && node.departure == Departure::Requested);
    match &registry.rotation {
        _ if is_server_leaving || !registry.cluster_key_exposed => Step::Wait,
        Some(rotation) if rotation.exposed => Step::Authority { restart: true },
        Some(_) => Step::Wait,
        None if registry.authority_exposed => Step::Authority { restart: false },
        None if registry.api_key_exposed && state.access.tokens.is_empty() => Step::ApiKey,
        None => Step::ClusterKey,
    }
}

async fn run(server: Server) -> Result<(), Status> {
    let mut changes = server.state.changes();
    // A new leader may not have applied the rotation that its predecessor has begun.
    server.linearize().await?;
    tokio::time::sleep(FAREWELL).await;
    loop {
        changes.mark_unchanged();
        let command = match server.state.read(next_step) {
            Step::Wait => {
                changes.changed().await.map_err(|_| Status::unavailable("this server has stopped"))?;
                continue;
            }
            Step::Authority { restart } => {
                keyring::begin_rotation(&server, server.request_id(&[])?, None, restart).await?;
                continue;
            }
            Step::ApiKey => SecretCommand::RotateApiKey { fingerprint: server.prepare_rotation().await? },
            Step::ClusterKey => SecretCommand::RotateKey { fingerprint: server.prepare_rotation().await? },
        };
        server.proposer().submit(Command::Secret(command)).await?;
    }
}

#[cfg(test)]
mod tests {
    use blixard_core::access::state::UserName;
    use blixard_core::model::command::AccessCommand;
    use blixard_model::Sha256Hash;

    use super::*;
    use crate::fencing::leader::tests::bench::Bench;

    #[tokio::test(start_paused = true)]
    async fn authority_comes_first_and_tokens_keep_the_key_of_the_api() {
        let bench = Bench::elected(None);
        let step = |authority_exposed| {
            let mut state = bench.server.state.read(ClusterState::clone);
            state.registry.authority_exposed = authority_exposed;
            state.registry.cluster_key_exposed = true;
            state.registry.api_key_exposed = true;
            next_step(&state)
        };
        assert_eq!([step(true), step(false)], [Step::Authority { restart: false }, Step::ApiKey]);
        let token = AccessCommand::CreateToken {
            hash: Sha256Hash([1; 32]),
            user: UserName::ADMIN,
            ttl_ms: 5000,
            note: String::new(),
        };
        bench.log.append(Command::Access(token));
        assert_eq!(step(false), Step::ClusterKey);
    }
}
