//! Commands about cluster membership.

use blixard_model::{CertificateSerial, NodeAddress, NodeId, NodeName, Sha256Hash};
use serde::{Deserialize, Serialize};

use crate::model::Roles;

/// A change of cluster membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub enum MembershipCommand {
    /// Sets the cluster's first certificate authority. Only a rotation replaces it.
    AdoptAuthority {
        /// SHA-256 of the certificate of the cluster's certificate authority.
        fingerprint: Sha256Hash,
    },
    /// Changes a node's address.
    SetAddress { node: NodeId, address: NodeAddress },
    /// Creates a join token, which allows one machine to join the cluster.
    CreateToken {
        /// The hash of the join token's secret.
        token: Sha256Hash,
        /// The node roles that a machine may request with this join token.
        roles: Roles,
        /// How long the join token is valid, counted from the command's timestamp.
        ttl_ms: u64,
        /// The only name that the machine may take. Requires state machine version 10.
        name: Option<NodeName>,
    },
    /// Removes a join token. A node that has joined with it stays a member. Requires state machine version 2.
    RevokeToken {
        /// The hash of the join token's secret.
        token: Sha256Hash,
    },
    /// A machine joins with a token, or retries an interrupted join.
    AdmitNode(AdmitNode),
    /// Allocates the serial number for a node's next TLS certificate.
    CertifyNode {
        node: NodeId,
        /// The certificate that the node presented, if any. It stays valid, because the new one may never arrive.
        shown: Option<CertificateSerial>,
    },
    /// Starts the removal of a node.
    RemoveNode { node: NodeId },
    /// Completes the removal of a node that has left the Raft group, and revokes its certificates.
    ForgetNode { node: NodeId },
    /// Starts a rotation of the certificate authority (CA). Requires state machine version 3.
    BeginRotation {
        /// The certificate (DER) of the new certificate authority.
        root: Vec<u8>,
        /// The server that has the private key of the new certificate authority.
        origin: NodeId,
        /// Whether to replace a certificate authority rotation that is already in progress.
        restart: bool,
    },
    /// Records a node's progress in a CA rotation. Requires state machine version 3.
    ReportRotation {
        node: NodeId,
        /// SHA-256 of the new certificate authority's certificate, which identifies the rotation.
        fingerprint: Sha256Hash,
        report: RotationReport,
    },
}

/// One node's progress in a rotation of the certificate authority (CA).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum RotationReport {
    /// The node trusts the new CA, and requests a certificate from it.
    Trusts {
        /// The hash of the node's certificate signing request for the new certificate authority.
        key: Sha256Hash,
        /// The serial number of the TLS certificate that the node presented. That certificate stays valid.
        shown: CertificateSerial,
    },
    /// The node presents a certificate from the new CA. If it is a server, it also has the new CA key.
    Switched,
    /// The node trusts only the new certificate authority.
    Retired,
}

/// A request to add a machine to the cluster as a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AdmitNode {
    /// The hash of the join token's secret.
    pub token: Sha256Hash,
    /// The hash of the joining machine's certificate request. A machine with the same key may use the join token again,
    /// to retry.
    pub key: Sha256Hash,
    /// The node's name, unique in the cluster.
    pub name: NodeName,
    pub roles: Roles,
    /// The address that other nodes connect to. Required for a server.
    pub address: Option<NodeAddress>,
    /// The machine's node ID from before a recovery. It runs no guests. Requires state machine version 10.
    pub rejoins: Option<NodeId>,
}
