//! Who is welcome, by this node's copy of the state.

use std::sync::Arc;

use blixard_core::state_machine::state::{ClusterState, PeerStatus, Role};
use blixard_pki::{PeerGate, PeerIdentity, PeerRefusal};
use blixard_server::{CallingNode, Replica};
use tonic::{Request, Status};

use super::listener::CertifiedServer;

/// Asks the state.
#[derive(Debug)]
pub(crate) struct StateGate(pub(crate) Arc<Replica>);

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

/// Lets servers in. Of nodes that this copy of the state does not know yet their certificates say whether they are: a
/// server that has just joined, or been away, knows few of those that bring it up to date.
pub(crate) fn servers_only(
    replica: Arc<Replica>,
) -> impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone + Send + Sync + 'static {
    move |request| {
        let caller = request.extensions().get::<CallingNode>().copied();
        let CallingNode(caller) = caller.ok_or_else(|| Status::unauthenticated("who calls is not known"))?;
        let certified = request.extensions().get().is_some_and(|&CertifiedServer(server)| server);
        let known =
            |state: &ClusterState| state.nodes.get(&caller).map(|node| node.roles.contains(&Role::Server));
        let server = replica.read(known).unwrap_or(certified);
        if server { Ok(request) } else { Err(Status::permission_denied("this service is for servers")) }
    }
}

#[cfg(test)]
mod tests {
    use blixard_types::NodeId;
    use tonic::Code;

    use super::*;

    #[test]
    fn a_node_that_nobody_has_told_of_yet_is_a_server_where_its_certificate_says_so() {
        let gate = servers_only(Arc::new(Replica::default()));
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
