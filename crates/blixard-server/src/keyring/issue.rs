//! Issues the certificates of nodes.

use blixard_core::model::command::{Command, MembershipCommand, Outcome};
use blixard_model::{CertificateSerial, NodeId};
use blixard_pki::{SigningRequest, Subject};
use tonic::Status;

use crate::Server;

/// The error of a server that has just joined and has not fetched the CA key yet.
pub(crate) fn no_key() -> Status {
    Status::unavailable("this server does not have the CA key yet; try another server")
}

/// Records a node's new certificate in the Raft log, and returns the certificate in DER encoding. `shown` identifies
/// the node's current certificate.
pub(crate) async fn certify(
    server: &Server,
    node: NodeId,
    shown: Option<CertificateSerial>,
    request: &SigningRequest,
) -> Result<Vec<u8>, Status> {
    // Recording a new certificate revokes an older one, so first check that this server has the CA key needed to issue
    // it.
    server.keyring.authority().ok_or_else(no_key)?;
    let command = Command::Membership(MembershipCommand::CertifyNode { node, shown });
    let outcome = server.proposer().submit(command).await?;
    issue(server, &outcome, request)
}

/// Issues the node certificate that the applied command with this `outcome` recorded in the cluster state.
pub(crate) fn issue(server: &Server, outcome: &Outcome, request: &SigningRequest) -> Result<Vec<u8>, Status> {
    let Outcome::Certified { node, serial, .. } = outcome else {
        return Err(Status::internal("the certificate was not recorded in the log"));
    };
    let cluster = server.state.read(|state| state.identity).ok_or_else(no_key)?.cluster;
    let subject = Subject { node: *node, cluster, serial: *serial, server: server.is_server(*node) };
    let authority = server.keyring.authority().ok_or_else(no_key)?;
    let issued = authority.issue(request, subject, server.clock.wall());
    issued.map_err(|error| Status::invalid_argument(blixard_model::chain(&error)))
}
