//! Joins a cluster: connects to a server that matches the token's CA fingerprint and keys, and obtains a certificate.
//!
//! `node.json` is written last, so the node counts as a member only when everything else is stored. An interrupted join
//! can be repeated, because the cluster accepts the same token again with the same key.

use std::path::Path;

use blixard_api::hint::hint_of;
use blixard_api::v1::join_service_client::JoinServiceClient;
use blixard_api::v1::{JoinRequest, JoinResponse, Rejoin};
use blixard_convert::{node_address, random_id, roles_to};
use blixard_core::model::Roles;
use blixard_model::{ClusterId, NodeAddress, NodeId, NodeName};
use blixard_pki::{
    Credentials, CredentialsError, FileError, JoinToken, JoiningError, KeyFiles, NodeKey, Root, RootError,
    joining_client,
};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::transport::{Endpoint, Uri};
use tonic::{Code, Response, Status};

use crate::identity::{IdentityError, NodeFile};

/// Timeout of a join request to one server.
const JOIN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);

/// Why this machine failed to join a cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    /// The cluster rejected the join request, and a retry would not help.
    #[error("the cluster rejected this machine: {reason}{}", .hint.as_ref().map_or_default(|hint| format!(" ({hint})")))]
    Refused { reason: String, hint: Option<String> },
    /// No server of this cluster was reachable and able to handle the request. A retry may succeed.
    #[error("no server could handle the join request: {}", .0.join("; "))]
    NotYet(Vec<String>),
    #[error(transparent)]
    Files(#[from] FileError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error("the server's response to the join request is invalid")]
    Answer(#[from] ResponseError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// Why a join response is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResponseError {
    #[error(transparent)]
    Root(#[from] RootError),
    #[error("the server's CA does not match the join token")]
    OtherAuthority,
    #[error(transparent)]
    Field(#[from] blixard_convert::ConvertError),
    #[error("the certificate in the join response was issued for another node")]
    OtherNode,
}

impl JoinError {
    /// Whether this join error is permanent: a retry cannot help until the operator intervenes.
    pub(crate) fn is_final(&self) -> bool {
        matches!(self, Self::Refused { .. })
    }
}

/// The details that a machine sends in its join request.
pub(crate) struct Applicant {
    pub(crate) name: NodeName,
    pub(crate) roles: Roles,
    pub(crate) address: Option<NodeAddress>,
    /// The machine's identity from before a recovery, if it returns to that cluster.
    pub(crate) rejoin: Option<Rejoin>,
}

/// Joins the cluster that issued the join token. On success the membership is stored on disk.
pub(crate) async fn join(
    token: &JoinToken,
    applicant: &Applicant,
    data_dir: &Path,
) -> Result<NodeFile, JoinError> {
    let files = KeyFiles::below(data_dir);
    let key = files.next_key()?;
    let response = request_admission(token, applicant, &key).await?;
    save_membership(token, &files, &key, &response, data_dir)
}

/// Asks the cluster that issued the join token to admit this machine, and stores nothing locally. The request can be
/// repeated later with the same token and key.
pub(crate) async fn request_admission(
    token: &JoinToken,
    applicant: &Applicant,
    key: &NodeKey,
) -> Result<JoinResponse, JoinError> {
    let request = JoinRequest {
        secret: token.secret.0.to_vec().into(),
        signing_request: key.signing_request()?.0.into(),
        name: applicant.name.to_string(),
        roles: roles_to(&applicant.roles),
        rejoin: applicant.rejoin.clone(),
        address: applicant.address.as_ref().map(ToString::to_string),
    };
    let mut failures = Vec::new();
    for address in &token.addresses {
        match ask(token, address, request.clone()).await {
            Ok(response) => return Ok(response),
            Err(Failure::Refused(error)) => return Err(error),
            Err(Failure::Transient(reason)) => failures.push(format!("{address}: {reason}")),
        }
    }
    Err(JoinError::NotYet(failures))
}

enum Failure {
    Refused(JoinError),
    Transient(String),
}

impl From<Status> for Failure {
    /// Classifies a failed join request. An error that is not caused by this machine is retryable, on another server or
    /// later.
    fn from(status: Status) -> Self {
        match status.code() {
            Code::Unavailable
            | Code::Unknown
            | Code::Internal
            | Code::Aborted
            | Code::Cancelled
            | Code::ResourceExhausted
            | Code::DeadlineExceeded => Self::Transient(status.message().to_owned()),
            _ => {
                let (reason, hint) = (status.message().to_owned(), hint_of(&status));
                Self::Refused(JoinError::Refused { reason, hint })
            }
        }
    }
}

async fn ask(
    token: &JoinToken,
    address: &NodeAddress,
    request: JoinRequest,
) -> Result<JoinResponse, Failure> {
    let call = async {
        let stream = TcpStream::connect((address.host(), address.port())).await;
        let stream = stream.map_err(|error| Failure::Transient(error.to_string()))?;
        let stream = joining_client(token.fingerprint, &token.pins, stream).await;
        let stream = stream.map_err(|error| Failure::Transient(handshake(&error)))?;
        let mut only = Some(TokioIo::new(stream));
        let connect = tower::service_fn(move |_: Uri| {
            let stream = only.take().ok_or(std::io::ErrorKind::ConnectionReset);
            std::future::ready(stream.map_err(std::io::Error::from))
        });
        let channel = Endpoint::from_static("http://blixard").connect_with_connector(connect).await;
        let channel = channel.map_err(|error| Failure::Transient(error.to_string()))?;
        let joined = JoinServiceClient::new(channel).join(request).await;
        joined.map(Response::into_inner).map_err(Failure::from)
    };
    let timed_out = || Failure::Transient(format!("no response within {} s", JOIN_TIMEOUT.as_secs()));
    tokio::time::timeout(JOIN_TIMEOUT, call).await.unwrap_or_else(|_| Err(timed_out()))
}

fn handshake(error: &JoiningError) -> String {
    let mut text = blixard_model::chain(error);
    if matches!(error, JoiningError::Handshake(error) if error.is_unknown_issuer()) {
        text += " (the server does not belong to the token's cluster, or the token is older than a rotation of the CA)";
    }
    text
}

pub(crate) fn save_membership(
    token: &JoinToken,
    files: &KeyFiles,
    key: &NodeKey,
    response: &JoinResponse,
    data_dir: &Path,
) -> Result<NodeFile, JoinError> {
    let root = Root::new(response.root.to_vec()).map_err(ResponseError::from)?;
    if root.fingerprint() != token.fingerprint {
        return Err(ResponseError::OtherAuthority.into());
    }
    let cluster = random_id("cluster_id", &response.cluster_id).map_err(ResponseError::from)?;
    let (node, cluster) = (NodeId(response.node), ClusterId(cluster));
    let identity = Credentials::new(key, &response.certificate, &root)?.identity();
    if (identity.node, identity.cluster) != (node, cluster) {
        return Err(ResponseError::OtherNode.into());
    }
    let servers =
        response.servers.iter().map(|server| Ok((NodeId(server.node), node_address(&server.address)?)));
    let servers =
        servers.collect::<Result<_, blixard_convert::ConvertError>>().map_err(ResponseError::from)?;
    files.save_root(&root)?;
    files.save_credentials(key, &response.certificate)?;
    files.save_admission(response.admitted_at)?;
    let recoveries: Vec<_> = response.recoveries.iter().filter_map(blixard_server::notice_from).collect();
    files.save_recoveries(&recoveries)?;
    let file = NodeFile { version: NodeFile::VERSION, node, cluster, servers };
    file.write(data_dir)?;
    files.remove_next_key()?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_about_this_machine_are_final() {
        let is_final =
            |status: Status| matches!(Failure::from(status), Failure::Refused(error) if error.is_final());
        assert!(!is_final(Status::resource_exhausted("too many calls are remembered")));
        assert!(!is_final(Status::deadline_exceeded("the request timed out")));
        assert!(!is_final(Status::unavailable("no quorum")));
        assert!(is_final(Status::permission_denied("the token was used")));
        assert!(is_final(Status::failed_precondition("a server needs an address")));
    }
}
