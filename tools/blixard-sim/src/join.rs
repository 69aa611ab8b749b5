//! Joins a machine to the cluster with a token, as `blixardd` does but without TLS.

use std::time::Duration;

use blixard_api::v1::join_service_client::JoinServiceClient;
use blixard_api::v1::{JoinRequest, JoinResponse};
use blixard_convert::roles_to;
use blixard_model::NodeId;
use blixard_pki::{Credentials, JoinToken, KeyFiles, NodeKey, Root};

use crate::invariants::Violation;
use crate::server::{self, Channels};
use crate::shared::{Phase, Shared};

/// Marker file that exists once the machine has joined.
const MEMBER: &str = "member";
/// Timeout for a join request.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Joins unless already a member. Every attempt uses the same key, so the node is admitted only once.
pub(crate) async fn join(shared: &Shared, id: NodeId) {
    let Some(machine) = shared.machine(id) else { return };
    let member = machine.dir().join(MEMBER);
    if member.exists() {
        return;
    }
    let (files, rng) = (KeyFiles::below(&machine.dir()), shared.rng.fork());
    let channels = Channels::new(shared.net.clone(), id);
    let done = loop {
        tokio::time::sleep(rng.millis(200, 2000)).await;
        let Some(token) = shared.workload.token() else { continue };
        if shared.phase() < Phase::Chaos {
            continue;
        }
        let Some(server) = rng.pick(&shared.founders()) else { continue };
        let prepared = files
            .next_key()
            .map_err(anyhow::Error::from)
            .and_then(|key| Ok((request(&token, id, &key)?, key)));
        let (request, key) = match prepared {
            Ok(prepared) => prepared,
            Err(error) => break Err(error),
        };
        let mut client = JoinServiceClient::new(channels.make(server));
        if let Ok(Ok(response)) = tokio::time::timeout(TIMEOUT, client.join(request)).await {
            break keep(&token, &files, &key, &response.into_inner(), id);
        }
    };
    match done.and_then(|()| Ok(std::fs::write(member, "")?)) {
        Ok(()) => shared.event(&format!("node {id} has joined")),
        Err(error) => {
            let reason = format!("the node failed to join: {error:#}");
            shared.invariants.violate(Violation::Stopped { node: id, reason });
        }
    }
}

fn request(token: &JoinToken, id: NodeId, key: &NodeKey) -> anyhow::Result<JoinRequest> {
    Ok(JoinRequest {
        rejoin: None,
        secret: token.secret.0.to_vec().into(),
        signing_request: key.signing_request()?.0.into(),
        name: server::node_name(id),
        roles: roles_to(&server::every_role()),
        address: server::address(id).map(|address| address.to_string()),
    })
}

/// Stores the credentials. The assigned node ID must match the simulated one.
fn keep(
    token: &JoinToken,
    files: &KeyFiles,
    key: &NodeKey,
    response: &JoinResponse,
    id: NodeId,
) -> anyhow::Result<()> {
    let root = Root::new(response.root.to_vec())?;
    let identity = Credentials::new(key, &response.certificate, &root)?.identity();
    anyhow::ensure!(
        root.fingerprint() == token.fingerprint,
        "the response's root certificate does not match the token"
    );
    anyhow::ensure!(
        identity.node == id && response.node == id.0,
        "the node was admitted as node {}",
        identity.node
    );
    files.save_root(&root)?;
    files.save_credentials(key, &response.certificate)?;
    files.remove_next_key()?;
    Ok(())
}
