//! Identifies calling nodes, and decides which of them may connect, using this node's copy of the cluster state.

use std::sync::Arc;

use blixard_core::model::{PeerStatus, Role, incarnation_of};
use blixard_model::{CertificateSerial, Incarnation, NodeId};
use blixard_pki::{FileError, KeyFiles, PeerGate, PeerIdentity, PeerRefusal};
use blixard_server::{CallingNode, PeerCertificate, StateStore};
use tonic::{Extensions, Request, Status};

use crate::identity::NodeFile;
use crate::transport::peer_listener::PeerInfo;

#[derive(Debug, Default)]
pub(crate) struct StateGate {
    state: Arc<StateStore>,
    /// The incarnation that has certified this node, and the servers that admitted it.
    admitted: Option<(Incarnation, Vec<NodeId>)>,
}

impl StateGate {
    pub(crate) fn new(
        state: Arc<StateStore>,
        files: &KeyFiles,
        member: Option<&NodeFile>,
    ) -> Result<Self, FileError> {
        let admitted = files.credentials()?.zip(member).map(|(credentials, member)| {
            let servers = member.servers.iter().map(|(node, _)| *node).collect();
            (incarnation_of(credentials.identity().serial), servers)
        });
        Ok(Self { state, admitted })
    }

    /// Until a node that joins a recovered cluster has applied the recovery, its state would accept the servers that were
    /// cut off, and with them their log.
    fn status(&self, node: NodeId, serial: CertificateSerial) -> PeerStatus {
        self.state.read(|state| {
            let is_cut_off = self.admitted.as_ref().is_some_and(|(incarnation, servers)| {
                state.incarnation().max(incarnation_of(serial)) < *incarnation && !servers.contains(&node)
            });
            if is_cut_off { PeerStatus::Replaced } else { state.peer_status(node, serial) }
        })
    }
}

/// Decides whether a node with this status may connect.
pub(crate) fn admit(node: NodeId, status: PeerStatus) -> Result<(), PeerRefusal> {
    match status {
        PeerStatus::Member | PeerStatus::Newer => Ok(()),
        PeerStatus::Removed => Err(PeerRefusal::Removed(node)),
        PeerStatus::Replaced => Err(PeerRefusal::Replaced(node)),
    }
}

impl PeerGate for StateGate {
    fn admits(&self, peer: &PeerIdentity) -> Result<(), PeerRefusal> {
        admit(peer.node, self.status(peer.node, peer.serial))
    }

    fn counts(&self, peer: &PeerIdentity) -> bool {
        self.status(peer.node, peer.serial) == PeerStatus::Member
    }
}

/// Returns a request filter that admits only nodes with the `server` role. If the caller's certificate is newer than the
/// local cluster state, the role in it is used. A new or lagging server may not know the server that brings it up to date, or
/// may know it from when a recovery had cut it off.
pub(crate) fn servers_only(
    state_store: Arc<StateStore>,
) -> impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone + Send + Sync + 'static {
    move |request| {
        let caller = request.extensions().get::<CallingNode>().copied();
        let CallingNode(caller) =
            caller.ok_or_else(|| Status::unauthenticated("the caller is not authenticated"))?;
        let certified = request.extensions().get().is_some_and(|&CertifiedServer(server)| server);
        let serial = request.extensions().get().map(|&PeerCertificate(serial)| serial);
        let server = state_store.read(|state| {
            let is_newer =
                serial.is_some_and(|serial| state.peer_status(caller, serial) == PeerStatus::Newer);
            match state.nodes.get(&caller) {
                Some(node) if !is_newer => node.roles.contains(&Role::Server),
                _ => certified,
            }
        });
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
    fn rejoined_node_refuses_cut_off_servers_before_it_has_the_log() {
        let gate = StateGate { admitted: Some((Incarnation(3), vec![NodeId(2)])), ..StateGate::default() };
        let old = CertificateSerial(4);
        let new = CertificateSerial((2 << 24) + 1);
        assert_eq!(gate.status(NodeId(3), old), PeerStatus::Replaced);
        assert_eq!(gate.status(NodeId(2), old), PeerStatus::Newer);
        assert_eq!(gate.status(NodeId(3), new), PeerStatus::Newer);
    }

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
