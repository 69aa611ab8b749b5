//! Identifies calling nodes, and decides which of them may connect, using this node's copy of the cluster state.

use std::sync::Arc;

use blixard_core::model::{ClusterState, PeerStatus, Role};
use blixard_pki::{PeerGate, PeerIdentity, PeerRefusal};
use blixard_server::{CallingNode, PeerCertificate, StateStore};
use blixard_transport::peer_listener::PeerInfo;
use blixard_types::NodeId;
use tonic::{Extensions, Request, Status};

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

/// Adds the caller's identity to the request's extensions.
pub(crate) fn calling_node(mut request: Request<()>) -> Result<Request<()>, Status> {
    let info = request.extensions().get::<PeerInfo>().and_then(|PeerInfo(peer)| *peer);
    let peer = info.ok_or_else(|| Status::unauthenticated("the caller is not authenticated"))?;
    request.extensions_mut().insert(peer);
    request.extensions_mut().insert(CallingNode(peer.node));
    request.extensions_mut().insert(PeerCertificate(peer.serial));
    request.extensions_mut().insert(CertifiedServer(peer.server));
    Ok(request)
}

/// Whether the caller's certificate was issued to a node with the `server` role.
#[derive(Debug, Clone, Copy)]
struct CertifiedServer(bool);

/// Returns the ID of the node that sent a gRPC request, for crates that do not depend on `blixard-server`.
pub(crate) fn caller(extensions: &Extensions) -> Option<NodeId> {
    extensions.get::<CallingNode>().map(|CallingNode(node)| *node)
}

#[cfg(test)]
mod tests {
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
