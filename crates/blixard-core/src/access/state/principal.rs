//! Who requested a change.

use std::fmt;

use blixard_model::NodeId;
use serde::{Deserialize, Serialize};

use super::UserName;
use crate::model::ClusterState;

/// Who requested a change. The cluster's own decisions have no principal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Principal {
    /// A user on a node, as identified by that node's kernel. A node is trusted about its own users.
    User { node: NodeId, uid: u32 },
    /// A node, as identified by its certificate.
    Node { node: NodeId },
    /// A machine with a join token that is not a node yet.
    TokenHolder,
    /// A user of the policy, as identified by an API token or a login. Needs state machine version 7.
    Named { user: UserName },
}

impl Principal {
    /// The node that the request came from.
    pub const fn node(self) -> Option<NodeId> {
        match self {
            Self::User { node, .. } | Self::Node { node } => Some(node),
            Self::TokenHolder | Self::Named { .. } => None,
        }
    }

    /// Describes the caller for users, with the node's current name.
    pub fn named(self, state: &ClusterState) -> String {
        match self {
            Self::User { node, uid: 0 } => format!("root on {}", state.name_of(node)),
            Self::User { node, uid } => format!("uid {uid} on {}", state.name_of(node)),
            Self::Node { node } => state.name_of(node),
            Self::TokenHolder | Self::Named { .. } => self.to_string(),
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User { node, uid } => write!(out, "uid {uid} on node {node}"),
            Self::Node { node } => write!(out, "node {node}"),
            Self::TokenHolder => out.write_str("a machine with a token"),
            Self::Named { user } => out.write_str(user.as_str()),
        }
    }
}
