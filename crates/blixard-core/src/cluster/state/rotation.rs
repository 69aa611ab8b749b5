//! The progress of a rotation of the cluster's certificate authority (CA).
//!
//! ```text
//! BeginRotation ─▶ Trust ─▶ Issue ─▶ Retire ─▶ the new CA is the cluster's CA
//! ```
//!
//! A phase ends when every node that has a certificate has completed it. The state holds no private key.

use std::collections::BTreeMap;

use blixard_model::{CertificateSerial, NodeId, Sha256Hash};
use serde::{Deserialize, Serialize};

use crate::model::ClusterState;

/// A rotation of the cluster's certificate authority (CA) that is in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Rotation {
    /// The certificate (DER) of the new certificate authority.
    pub root: Vec<u8>,
    /// The server that created the new certificate authority.
    pub origin: NodeId,
    pub phase: RotationPhase,
    /// Whether some nodes may have certificates from the old certificate authority and others from the new one. No node
    /// can then join or renew its certificate.
    pub switching: bool,
    /// Whether a server that may have the new CA key was removed. The CA rotation must then start again.
    pub exposed: bool,
    /// The progress of each node that has registered a key for the new certificate authority.
    pub nodes: BTreeMap<NodeId, RotationProgress>,
}

/// The phases of a CA rotation, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RotationPhase {
    /// Each node trusts the new CA in addition to the old one, and registers a new key.
    Trust,
    /// Each node switches to a certificate from the new CA, and each server fetches the new CA key.
    Issue,
    /// Each node stops trusting the old CA.
    Retire,
}

/// One node's progress in a rotation of the certificate authority (CA).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RotationProgress {
    /// The hash of the only signing request that the new CA accepts for this node.
    pub key: Sha256Hash,
    /// The serial number of the node's certificate from the new CA.
    pub serial: Option<CertificateSerial>,
    /// The last phase of the certificate authority rotation that the node has completed.
    pub completed: RotationPhase,
    /// Whether a second key was presented in this node's name, which means that two machines claim to be the node.
    pub disputed: bool,
}

impl Rotation {
    /// SHA-256 of the new certificate authority's certificate.
    pub fn fingerprint(&self) -> Sha256Hash {
        Sha256Hash::of(&self.root)
    }
}

impl ClusterState {
    /// The nodes that have not completed the current phase of the CA rotation. A node without a certificate, such as
    /// one that a recovery has cut off, cannot connect and takes no part.
    pub fn rotation_waits_for(&self) -> Vec<NodeId> {
        let Some(rotation) = &self.registry.rotation else { return Vec::new() };
        let is_done = |id: &NodeId| {
            rotation.nodes.get(id).is_some_and(|node| node.completed >= rotation.phase && !node.disputed)
        };
        let certified = self.nodes.iter().filter(|(_, node)| !node.certificates.is_empty());
        certified.map(|(&id, _)| id).filter(|id| !is_done(id)).collect()
    }
}
