//! Decides which other nodes may connect, using this node's copy of the cluster state.

use std::sync::Arc;

use blixard_core::model::{ClusterState, PeerStatus, Role};
use blixard_pki::{PeerGate, PeerIdentity, PeerRefusal};
use blixard_server::{CallingNode, StateStore};
use tonic::{Request, Status};

use super::listener::CertifiedServer;

#[derive(Debug)]
pub(crate) struct StateGate(pub(crate) Arc<StateStore>);

impl PeerGate for StateGate {
    fn admits(&self, peer: &PeerIdentity) -> Result<(), PeerRefusal> {
        match self.0.read(|state| state.peer_status(peer.node, peer.serial)) {
            PeerStatus::Member | PeerStatus::Newer => Ok(()),
            PeerStatus::Removed => Err(PeerRefusal::Removed(peer.node)),
            PeerStatus::Replaced => Err(PeerRefusal::Replaced(peer.node)),
        }
    }

    fn counts(&self, peer: &PeerIdentity) -> bool {
        self.0.read(|state| state.peer_status(peer.node, peer.serial)) == PeerStatus::Member
    }
}

/// Returns a request filter that admits only nodes with the `server` role. If the caller is not in the local cluster
/// state yet, the role in its certificate is used, because a new or lagging server may not know the servers that bring
/// it up to date.
pub(crate) fn servers_only(
    state_store: Arc<StateStore>,
) -> impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone + Send + Sync + 'static {
    move |request| {
        let caller = request.extensions().get::<CallingNode>().copied();
        let CallingNode(caller) =
            caller.ok_or_else(|| Status::unauthenticated("the caller is not authenticated"))?;
        let certified = request.extensions().get().is_some_and(|&CertifiedServer(server)| server);
        let known =
            |state: &ClusterState| state.nodes.get(&caller).map(|node| node.roles.contains(&Role::Server));
        let server = state_store.read(known).unwrap_or(certified);
        if server {
            Ok(request)
        } else {
            Err(Status::permission_denied("only servers may call this service"))
        }
    }
}

#[cfg(test)]
mod tests {
    use blixard_types::NodeId;
    use tonic::Code;

    use super::*;

    #[test]
    fn certificate_decides_role_of_unknown_node() {
        let gate = servers_only(Arc::new(StateStore::default()));
        for (certified, refused) in [
            (Some(true), None),
            (Some(false), Some(Code::PermissionDenied)),
            (None, Some(Code::PermissionDenied)),
        ] {
            let mut request = Request::new(());
            request.extensions_mut().insert(CallingNode(NodeId(7)));
            if let Some(server) = certified {
                request.extensions_mut().insert(CertifiedServer(server));
            }
            assert_eq!(gate(request).err().map(|refusal| refusal.code()), refused, "{certified:?}");
        }
    }
}
