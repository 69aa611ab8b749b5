//! Commands about cluster membership.

use blixard_types::{CertificateSerial, NodeAddress, NodeId, NodeName, Sha256Hash};

use crate::state_machine::state::Roles;

/// A change of cluster membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipCommand {
    /// Sets the cluster's certificate authority. It can be set only once.
    AdoptAuthority {
        /// SHA-256 of the authority's certificate.
        fingerprint: Sha256Hash,
    },
    /// Changes a node's address.
    SetAddress { node: NodeId, address: NodeAddress },
    /// Allows one machine to join.
    CreateToken {
        /// The hash of the token's secret.
        token: Sha256Hash,
        /// The roles that the machine may request.
        roles: Roles,
        /// The token's lifetime, from the command's time.
        ttl_ms: u64,
    },
    /// Removes a token. A node that has joined with it stays a member. Requires state machine version 2.
    RevokeToken {
        /// The hash of the token's secret.
        token: Sha256Hash,
    },
    /// A machine joins with a token, or retries an interrupted join.
    AdmitNode(AdmitNode),
    /// Allocates a certificate serial for a member.
    CertifyNode {
        node: NodeId,
        /// The certificate that the node presented, if any. It stays valid, because the new one may never arrive.
        shown: Option<CertificateSerial>,
    },
    /// Starts the removal of a node.
    RemoveNode { node: NodeId },
    /// Completes the removal of a node that has left the Raft group, and revokes its certificates.
    ForgetNode { node: NodeId },
}

/// A machine that joins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmitNode {
    /// The hash of the token's secret.
    pub token: Sha256Hash,
    /// The hash of the machine's public key request. The same key may use the token again.
    pub key: Sha256Hash,
    /// Its name, unique in the cluster.
    pub name: NodeName,
    pub roles: Roles,
    /// The address that other nodes connect to. Required for a server.
    pub address: Option<NodeAddress>,
}
