//! Join tokens, removed nodes, and the counters for node IDs and certificate serials.
//!
//! Node IDs and certificate serials are numbered from 1 and never reused. So an unknown number up to the highest has
//! been revoked, and a higher one is newer than this copy of the state. A lagging server can distinguish the two
//! without a revocation list. A recovery advances both counters to its incarnation's range, which also revokes the
//! numbers that it does not know.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use blixard_model::{CertificateSerial, Incarnation, NodeId, NodeName, Sha256Hash};
use serde::{Deserialize, Serialize};

use crate::model::{ClusterState, Node, Role, Roles, Rotation};
use crate::time::UnixMillis;

/// Maximum number of stored join tokens.
pub const TOKENS_MAX: usize = 256;
/// Maximum lifetime of a join token, which limits the risk from a leaked one.
pub const TOKEN_TTL_MAX_MS: u64 = 30 * 24 * 3600 * 1000;
/// How long a used join token is kept after it expires, so that an interrupted join can resume.
pub const TOKEN_REMEMBERED_MS: u64 = 24 * 3600 * 1000;
/// Number of removed nodes whose names are kept, for messages only.
pub const REMOVED_REMEMBERED: usize = 64;
/// Number of valid certificates per node: the newest, and the one that it presented when renewing, in case the newest
/// never arrived.
pub const CERTIFICATES_KEPT: usize = 2;

/// How many epochs and certificate serials each cluster incarnation may issue. Each recovery starts a new incarnation.
/// A number identifies its incarnation, so one issued by an earlier incarnation is never valid in a later one.
const NUMBERS_PER_INCARNATION: u64 = 1 << 24;

/// The numbers that a cluster incarnation issues, such as epochs, are all above this value.
pub(crate) fn floor_of(incarnation: Incarnation) -> u64 {
    incarnation.0.saturating_sub(1).saturating_mul(NUMBERS_PER_INCARNATION)
}

/// The incarnation that has issued a certificate.
pub const fn incarnation_of(serial: CertificateSerial) -> Incarnation {
    Incarnation(serial.0.saturating_sub(1) / NUMBERS_PER_INCARNATION + 1)
}

/// Join tokens, removed nodes, and the counters for node IDs and certificate serials.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Registry {
    /// SHA-256 of the certificate authority's certificate. `None` before `cluster init`.
    pub authority: Option<Sha256Hash>,
    /// The highest node ID ever issued.
    pub highest_node: NodeId,
    /// The highest serial number ever issued for a node's TLS certificate.
    pub highest_serial: CertificateSerial,
    /// The join tokens, keyed by the hash of their secret.
    pub tokens: BTreeMap<Sha256Hash, Token>,
    /// The most recently removed nodes, oldest first.
    pub removed: VecDeque<RemovedNode>,
    /// The rotation of the certificate authority, while one is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<Rotation>,
    /// Whether a former server has the key of the certificate authority. Set only from state machine version 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub authority_exposed: bool,
    /// Whether a removed server has the cluster key. Set only from state machine version 13, like the next.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster_key_exposed: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub api_key_exposed: bool,
    /// During the wait after a recovery, the nodes that may still run VMs of the former cluster.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub awaited: BTreeSet<NodeId>,
}

/// A stored join token, which allows one machine to join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Token {
    /// The node roles that a machine may request with this join token.
    pub roles: Roles,
    pub expires: UnixMillis,
    /// Which machine used the join token, if one has.
    pub used: Option<TokenUse>,
    /// The only name that the machine may take. Set only from state machine version 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<NodeName>,
}

/// Records which machine joined the cluster with a join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TokenUse {
    /// The node that joined with the token.
    pub node: NodeId,
    /// The hash of the public key of the machine that joined.
    pub key: Sha256Hash,
}

/// A node that was removed from the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RemovedNode {
    pub node: NodeId,
    /// The removed node's name, which another node may have now.
    pub name: NodeName,
    pub at: UnixMillis,
}

/// Whether a peer that presents a TLS certificate is a current member of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerStatus {
    /// The peer is a member of the cluster, and its certificate is valid.
    Member,
    Removed,
    /// The peer is a member of the cluster, but its certificate was replaced.
    Replaced,
    /// The peer's node ID or certificate is newer than the local copy of the cluster state.
    Newer,
}

impl PeerStatus {
    /// Computes a peer's membership status from the node's valid certificates (`None` if it is not a member), and the
    /// highest node ID and serial.
    pub(crate) fn of(
        certificates: Option<&VecDeque<CertificateSerial>>,
        node: NodeId,
        serial: CertificateSerial,
        highest_node: NodeId,
        highest_serial: CertificateSerial,
    ) -> Self {
        match certificates {
            // A node that is newer than the local copy of the cluster state cannot have an older certificate.
            None if node <= highest_node || serial <= highest_serial => Self::Removed,
            Some(certificates) if certificates.contains(&serial) => Self::Member,
            Some(_) if serial <= highest_serial => Self::Replaced,
            None | Some(_) => Self::Newer,
        }
    }
}

impl ClusterState {
    /// Whether a peer that presents this node ID and certificate serial is a current member of the cluster.
    pub fn peer_status(&self, node: NodeId, serial: CertificateSerial) -> PeerStatus {
        let certificates = self.nodes.get(&node).map(|node| &node.certificates);
        PeerStatus::of(certificates, node, serial, self.registry.highest_node, self.registry.highest_serial)
    }

    /// Whether a node of this name was cut off or removed, and has not returned.
    pub fn is_former_node(&self, name: &NodeName) -> bool {
        match self.node_by_name(name) {
            Some((_, node)) => self.is_cut_off(node),
            None => self.registry.removed.iter().any(|removed| removed.name == *name),
        }
    }

    /// Whether a recovery has excluded the node, and it has not rejoined. A node that was not excluded is a server or has a
    /// certificate.
    pub fn is_cut_off(&self, node: &Node) -> bool {
        let has_no_access = node.certificates.is_empty() && !node.roles.contains(&Role::Server);
        has_no_access && node.session.is_none() && self.incarnation() > Incarnation(1)
    }
}
