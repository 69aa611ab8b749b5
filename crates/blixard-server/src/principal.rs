//! Identifies the principal (the requesting user or node) of each call that changes the cluster state.
//!
//! ```text
//! local socket ─ kernel ──────▶ local uid
//! another node ─ certificate ─▶ that node, or the user named in its request
//! API listener ─ token ───────▶ the token's user
//! ```

use blixard_convert::principal::claimed_principal;
use blixard_core::model::command::{Command, Outcome};
use blixard_core::model::{PeerStatus, Principal, Role};
use blixard_model::{CertificateSerial, NodeId, RequestId};
use blixard_pki::TokenSecret;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Status};

use crate::Server;

/// The uid of a caller on the local socket, as reported by the kernel. Present in the extensions of exactly the
/// requests that arrive on that socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalUser(pub u32);

/// The calling node, according to its certificate. Present in the extensions of exactly the requests that arrive over
/// mutual TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallingNode(pub NodeId);

/// The serial number of the caller's certificate. Present together with [`CallingNode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerCertificate(pub CertificateSerial);

impl Server {
    /// The calling node. Root on the local socket is this node's own host agent. Call this after a linearizable read,
    /// because the listener also admits certificates that a lagging state does not know.
    pub(crate) fn calling_member(&self, extensions: &Extensions) -> Result<NodeId, Status> {
        let is_member =
            |node, serial| self.state.read(|state| state.peer_status(node, serial)) == PeerStatus::Member;
        match (extensions.get::<CallingNode>(), extensions.get::<PeerCertificate>()) {
            (Some(&CallingNode(node)), Some(&PeerCertificate(serial))) if is_member(node, serial) => Ok(node),
            (None, None) if extensions.get::<LocalUser>() == Some(&LocalUser(0)) => Ok(self.node),
            _ => Err(Status::permission_denied("only nodes of this cluster may call this service")),
        }
    }

    /// Parses the request ID of a call. A call without one gets a new ID, so repeating it repeats its effect.
    pub(crate) fn request_id(&self, bytes: &[u8]) -> Result<RequestId, Status> {
        if bytes.is_empty() {
            return Ok(RequestId(self.entropy.id()));
        }
        Ok(RequestId(blixard_convert::random_id("request_id", bytes)?))
    }

    /// Generates the secret of a join token or of an API token.
    pub(crate) fn token_secret(&self) -> Result<TokenSecret, Status> {
        let secret = [self.entropy.id(), self.entropy.id()].concat().try_into().map(TokenSecret);
        secret.map_err(|_| Status::internal("the token secret is not 32 bytes long"))
    }

    /// Proposes a command to the Raft log on behalf of an API caller, using the request ID of the call.
    pub(crate) async fn ask_for(
        &self,
        request: RequestId,
        by: Option<Principal>,
        command: Command,
    ) -> Result<Outcome, Status> {
        self.check_unkept_files(request, by, &command).await?;
        Ok(self.proposer().by(by).propose(request, command).await?)
    }

    /// Whether a node has the `server` role in this server's copy of the cluster state.
    pub(crate) fn is_server(&self, node: NodeId) -> bool {
        self.state.read(|state| state.nodes.get(&node).is_some_and(|node| node.roles.contains(&Role::Server)))
    }
}

pub(crate) fn principal_of(
    here: NodeId,
    extensions: &Extensions,
    metadata: &MetadataMap,
    is_server: impl Fn(NodeId) -> bool,
) -> Result<Option<Principal>, Status> {
    let Some(&CallingNode(caller)) = extensions.get() else {
        let local = extensions.get().map(|&LocalUser(uid)| Principal::User { node: here, uid });
        return Ok(local);
    };
    acting_for(caller, claimed_principal(metadata)?, is_server).map(Some)
}

/// The principal of a call from the node `caller`, which claims to act for `forwarded`.
pub(crate) fn acting_for(
    caller: NodeId,
    forwarded: Option<Principal>,
    is_server: impl Fn(NodeId) -> bool,
) -> Result<Principal, Status> {
    let forwarded = forwarded.unwrap_or(Principal::Node { node: caller });
    if forwarded.node() == Some(caller) || is_server(caller) {
        return Ok(forwarded);
    }
    Err(Status::permission_denied("a node that is not a server may act only for its own users"))
}

#[cfg(test)]
mod tests {
    use blixard_convert::principal::{PRINCIPAL, principal_value};

    use super::*;

    const HERE: NodeId = NodeId(1);
    const SERVER: NodeId = NodeId(2);
    const HOST: NodeId = NodeId(3);

    fn user(node: NodeId, uid: u32) -> Principal {
        Principal::User { node, uid }
    }

    /// The principal that a server derives from the calling node, the local uid and the claimed principal.
    fn seen(
        caller: Option<NodeId>,
        local: Option<u32>,
        claimed: Option<Principal>,
    ) -> Result<Option<Principal>, tonic::Code> {
        let mut extensions = Extensions::default();
        let mut metadata = MetadataMap::new();
        if let Some(node) = caller {
            extensions.insert(CallingNode(node));
        }
        if let Some(uid) = local {
            extensions.insert(LocalUser(uid));
        }
        if let Some(value) = claimed.and_then(principal_value) {
            metadata.insert(PRINCIPAL, value);
        }
        principal_of(HERE, &extensions, &metadata, |node| node == SERVER).map_err(|status| status.code())
    }

    #[test]
    fn local_user_comes_from_kernel_not_metadata() {
        assert_eq!(seen(None, Some(1000), None), Ok(Some(user(HERE, 1000))));
        assert_eq!(seen(None, Some(1000), Some(user(HOST, 0))), Ok(Some(user(HERE, 1000))));
    }

    #[test]
    fn only_servers_act_for_users_of_other_nodes() {
        assert_eq!(seen(Some(HOST), None, None), Ok(Some(Principal::Node { node: HOST })));
        assert_eq!(seen(Some(HOST), None, Some(user(HOST, 7))), Ok(Some(user(HOST, 7))));
        for other in [HERE, SERVER] {
            assert_eq!(seen(Some(HOST), None, Some(user(other, 0))), Err(tonic::Code::PermissionDenied));
        }
        assert_eq!(seen(Some(SERVER), None, Some(user(HOST, 7))), Ok(Some(user(HOST, 7))));
        // A local uid is ignored on a network connection.
        assert_eq!(seen(Some(HOST), Some(0), None), Ok(Some(Principal::Node { node: HOST })));
    }
}
