//! Finds a builder for a server that is none.

use std::sync::Arc;
use std::time::Duration;

use blixard_api::hint::with_hint;
use blixard_api::v1::LeaderRequest;
use blixard_api::v1::peer_service_client::PeerServiceClient;
use blixard_core::model::{ClusterState, Departure, Node, Role};
use blixard_model::{NodeId, NodeName};
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

use crate::{Server, status};

/// Timeout for probing another builder. A probe takes about a millisecond within a data centre.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Number of times that the previously used builder node is probed before another builder is tried. An unanswered probe
/// takes at least 2 s.
const PREFERRED_PROBES: u32 = 3;

/// The builder node that the last deployment request was forwarded to.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastBuilder(Arc<Mutex<Option<NodeId>>>);

impl LastBuilder {
    /// Returns the first builder node that responds. Prefers the builder that was used last, so that an upload and its
    /// deployment reach the same builder.
    pub(crate) async fn find(&self, server: &Server) -> Result<(NodeName, Channel), Status> {
        server.linearize().await?;
        let last = *self.0.lock();
        let builders = server.state.read(|state| builders(state, server.node, last));
        let mut failures = Vec::new();
        for (node, name) in builders {
            // The previously used builder may hold the caller's uploaded sources, so do not switch to another builder
            // after only a short stall.
            let mut probed = probe(server, node).await;
            for _ in 1..PREFERRED_PROBES {
                if probed.is_err() && failures.is_empty() {
                    probed = probe(server, node).await;
                }
            }
            match probed {
                Ok(channel) => {
                    *self.0.lock() = Some(node);
                    return Ok((name, channel));
                }
                Err(reason) => failures.push(format!("{name}: {reason}")),
            }
        }
        if failures.is_empty() {
            let status = Status::failed_precondition("no server has the `builder` role");
            return Err(with_hint(status, "add `builder` to `node.roles` in a server's blixardd.toml"));
        }
        let status = Status::unavailable(format!("no builder responds: {}", failures.join("; ")));
        Err(with_hint(status, "run `systemctl status blixardd` on the builders"))
    }
}

async fn probe(server: &Server, node: NodeId) -> Result<Channel, String> {
    let text = |status: Status| status::first_line(&status);
    let channel = server.peers.bulk_channel(node).await.map_err(text)?;
    let mut client = PeerServiceClient::new(channel.clone());
    match timeout(server.peers.timeout(PROBE_TIMEOUT), client.leader(LeaderRequest {})).await {
        Ok(answer) => answer.map(|_| channel).map_err(text),
        Err(_) => Err("the request timed out".to_owned()),
    }
}

/// The other builders that are not being removed: `last` first, then by node ID.
fn builders(state: &ClusterState, here: NodeId, last: Option<NodeId>) -> Vec<(NodeId, NodeName)> {
    let builds = |(id, node): &(&NodeId, &Node)| {
        let roles = node.roles.is_superset(&[Role::Server, Role::Builder].into());
        **id != here && roles && node.departure == Departure::NotRequested
    };
    let named = |(&id, node): (&NodeId, &Node)| (id, node.name.clone());
    let mut builders: Vec<_> = state.nodes.iter().filter(builds).map(named).collect();
    builders.sort_by_key(|(id, _)| Some(*id) != last);
    builders
}

#[cfg(test)]
mod tests {
    use blixard_core::model::Fence;

    use super::*;

    #[test]
    fn builders_prefer_last_used_and_skip_departing() {
        let mut state = ClusterState::default();
        let builds = [Role::Server, Role::Builder];
        let roles: [&[Role]; 6] = [&builds, &builds, &builds, &builds, &[Role::Server], &[Role::Builder]];
        for (id, roles) in (1_u64..).zip(roles) {
            let name = format!("n{id}").parse().unwrap();
            let node = Node::new(name, roles.iter().copied().collect(), Fence::Open);
            state.nodes.insert(NodeId(id), node);
        }
        state.nodes.get_mut(&NodeId(2)).unwrap().departure = Departure::Requested;
        let asked = |here: u64, last: Option<u64>| {
            let builders = builders(&state, NodeId(here), last.map(NodeId));
            builders.into_iter().map(|(id, _)| id.0).collect::<Vec<_>>()
        };
        assert_eq!(asked(5, None), [1, 3, 4]);
        assert_eq!(asked(5, Some(4)), [4, 1, 3]);
        assert_eq!(asked(5, Some(2)), [1, 3, 4], "node 2 is being removed");
        assert_eq!(asked(1, None), [3, 4]);
    }
}
