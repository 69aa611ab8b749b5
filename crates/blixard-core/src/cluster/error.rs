//! Why a command that changes the membership is rejected.

use blixard_model::NodeName;
use serde::{Deserialize, Serialize};

use crate::model::{Role, Roles, TOKENS_MAX};

/// Why the state machine rejects a command that changes cluster membership.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "membership")]
pub enum MembershipRejection {
    /// Nodes cannot join until the cluster has a certificate authority.
    #[error("the cluster has no certificate authority yet")]
    NoAuthority,
    /// A cluster has only one certificate authority.
    #[error("the cluster already has a different certificate authority")]
    OtherAuthority,
    /// Joining, certificate renewal and a second rotation must wait until the rotation of the certificate authority has
    /// finished.
    #[error("a rotation of the certificate authority is in progress")]
    RotationInProgress,
    /// A node's progress report belongs to another rotation of the certificate authority, or skips a phase.
    #[error("the report does not match the current rotation of the certificate authority")]
    RotationMismatch,
    #[error("a join token needs at least one role")]
    TokenWithoutRoles,
    #[error("the lifetime of a join token (--ttl) must be more than 0 and at most 30d")]
    TokenLifetime { ttl_ms: u64 },
    #[error("this join token already exists")]
    TokenKnown,
    #[error("the limit of {TOKENS_MAX} join tokens is reached")]
    TooManyTokens,
    #[error("the join token is unknown to this cluster, or expired long ago")]
    UnknownToken,
    #[error("the join token has expired")]
    TokenExpired,
    /// Another machine has used the join token.
    #[error("the join token has already been used")]
    TokenUsed,
    #[error("the join token allows the roles {}, but the machine requests {}", list(.allowed), list(.wanted))]
    TokenRoles { wanted: Roles, allowed: Roles },
    #[error("the join token is for the node {allowed}, but the machine is named {name}")]
    TokenName { name: NodeName, allowed: NodeName },
    #[error("the policy gives logins or labels to the node {name}, so it needs a join token for that name")]
    NameReserved { name: NodeName },
    #[error("{name} can rejoin only with a join token for its name")]
    RejoinNeedsName { name: NodeName },
    /// A node tried to rename itself to or from a name that the policy uses.
    #[error(
        "the policy has logins or labels for the name {from} or {to}, so an admin must run `blixard node rename {from} {to}`"
    )]
    RenameReserved { from: NodeName, to: NodeName },
    #[error("this machine is the node {name}, which no recovery has cut off, or which is being removed")]
    NotCutOff { name: NodeName },
    #[error("the cluster knows this machine as {name}")]
    FormerName { name: NodeName },
    /// The server has no address, so other nodes could not connect to it.
    #[error("a server needs an address that other nodes can reach")]
    ServerWithoutAddress,
    /// A cluster needs at least one server.
    #[error("node {name} is the last server of the cluster")]
    LastServer { name: NodeName },
    /// The node cannot be removed, because it still has VMs.
    #[error("node {name} still runs {}", blixard_model::text::count(.vms, "VM"))]
    HostsVms { name: NodeName, vms: usize },
    /// The node cannot be removed, because it still has volumes.
    #[error("node {name} still has {}", blixard_model::text::count(.volumes, "volume"))]
    HasVolumes { name: NodeName, volumes: usize },
    /// No VM is placed on a node that is being removed.
    #[error("node {name} is leaving the cluster")]
    Leaving { name: NodeName },
    /// The node's removal cannot be completed (`ForgetNode`), because it was never started (`RemoveNode`).
    #[error("node {name} is not leaving the cluster")]
    NotLeaving { name: NodeName },
}

fn list(roles: &Roles) -> String {
    let name = |role: &Role| match role {
        Role::Server => "server",
        Role::Host => "host",
        Role::Builder => "builder",
    };
    let names: Vec<&str> = roles.iter().map(name).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}
