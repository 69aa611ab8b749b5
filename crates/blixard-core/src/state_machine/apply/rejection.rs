//! Why a command is rejected.
//!
//! Rejections are stored in the state for request deduplication, so their serialised form affects the state hash that
//! the servers compare. The messages are not stored, and may change.

use blixard_types::network::AddressRange;
use blixard_types::spec::Protocol;
use blixard_types::{
    Epoch, GenerationNumber, Incarnation, NodeId, NodeName, SecretId, VmId, VolumeId, VolumeName,
};
use serde::{Deserialize, Serialize};

use super::{AccessRejection, RolloutRejection, TaskRejection};
use crate::scheduler::{RefusalReason, WaitingOn};
use crate::state_machine::principal::Principal;
use crate::state_machine::state::{REQUESTS_MAX, Role, Roles, Shortage, SourceId, TOKENS_MAX};
use crate::state_machine::state::{SECRETS_MAX, SECRETS_MAX_BYTES};

/// Why the state machine rejects a command: the invariant that it would break.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "rejection")]
#[expect(missing_docs, reason = "the fields are named in each message")]
pub enum Rejection {
    /// The cluster is not initialised: its first command must be `InitCluster`.
    #[error("the cluster is not initialised")]
    NotInitialised,
    /// The table of recent request IDs, which deduplicates retries, is full.
    #[error("too many requests: the cluster accepts at most {REQUESTS_MAX} changes per minute")]
    TooManyCalls,
    #[error("the cluster is already initialised")]
    AlreadyInitialised,
    #[error("VM {vm} does not exist")]
    UnknownVm { vm: VmId },
    #[error("node {node} does not exist")]
    UnknownNode { node: NodeId },
    #[error("the name {name} is already used by node {other}")]
    NameTaken { name: NodeName, other: NodeId },
    /// A daemon that has been replaced sent a report, or tried to reopen its session.
    #[error("the session on node {node} belongs to another daemon")]
    StaleSession { node: NodeId },
    /// A newer report, or a newer desired state, has superseded this host's report about the VM.
    #[error("the report about VM {vm} is outdated")]
    Overtaken { vm: VmId },
    /// The command names a placement (epoch) or host that is not the VM's current one.
    #[error("VM {vm} is not at epoch {epoch} on node {node}")]
    OtherEpoch { vm: VmId, node: NodeId, epoch: Epoch },
    /// The VM cannot be placed, because it may still run on its previous host.
    #[error("VM {vm} is placed on node {host} at epoch {epoch} and has not been stopped there")]
    StillPlaced { vm: VmId, host: NodeId, epoch: Epoch },
    /// The VM is stopped, finished or being deleted.
    #[error("VM {vm} is not meant to be running")]
    NotWanted { vm: VmId },
    #[error("cannot restart VM {vm}: it is stopped")]
    IsStopped { vm: VmId },
    #[error("too many moves for one rebalance: {moves}")]
    TooManyMoves { moves: usize },
    /// The drain or rebalance that planned the move has ended.
    #[error("VM {vm} does not have to leave node {node}: no drain or rebalance includes it")]
    NotLeaving { vm: VmId, node: NodeId },
    #[error("preemption is disabled in this cluster")]
    NoPreemption,
    /// A VM can preempt another only if it has a strictly higher priority and sets `placement.preempts`.
    #[error("VM {by} cannot preempt {vm}: it needs a higher priority and `placement.preempts`")]
    NoHigherPriority { vm: VmId, by: VmId },
    #[error("VM {vm} is not placed on a host")]
    NotPlaced { vm: VmId },
    /// The node does not have the role `host`, or its daemon has not connected.
    #[error("node {node} does not run VMs")]
    NotAHost { node: NodeId },
    /// The command was issued by a former Raft leader.
    #[error("the command was proposed by the leader of Raft term {term}, which is not the current term")]
    OtherLeadership { term: u64 },
    /// Only a host whose lease has a deadline can be marked as lost by a heartbeat timeout.
    #[error("node {node} holds no lease with a deadline")]
    NoDeadline { node: NodeId },
    /// The host may hold an extended lease, so it cannot be declared lost yet.
    #[error("node {node} may still hold the extended lease of its stopped daemon")]
    LeaseExtended { node: NodeId },
    /// An operator declared the host lost, and its lease may not have expired yet.
    #[error("node {node} was declared lost, and its lease may not have expired yet")]
    DeclaredLost { node: NodeId },
    #[error("node {node} is lost")]
    HostLost { node: NodeId },
    /// The host accepts no new VMs, because it is cordoned or draining.
    #[error("node {node} accepts no new VMs")]
    Cordoned { node: NodeId },
    /// Another host still runs VMs without a lease, so they would not stop in a network partition.
    #[error("cannot place VMs on node {node} until node {other} holds a lease")]
    BesideUnfenced { node: NodeId, other: NodeId },
    /// VMs that were started before a recovery or restore may still run.
    #[error("leases from before the recovery or restore have not expired yet")]
    Quarantine,
    /// The command names a cluster incarnation from before the latest recovery or restore.
    #[error("incarnation {incarnation} is older than the cluster's current one")]
    OtherIncarnation { incarnation: Incarnation },
    /// The lease timings are invalid. `reason` is stored in the replicated state, so it has the fixed wording of
    /// `TimingsError::stored_text`.
    #[error("invalid lease timings: {reason}")]
    #[serde(rename = "lease-times")]
    LeaseTimings { reason: String },
    /// Leases with the previous timings may still be valid.
    #[error("the previous change of the lease timings is still in progress")]
    #[serde(rename = "still-settling")]
    TimingChangePending,
    /// The VM does not fit on the host. A running VM keeps its disks until it stops, while a volume grows immediately.
    /// To turn ephemeral space into a larger volume, stop the VM first.
    #[error("VM {vm} does not fit on node {node}: {shortage}")]
    #[serde(rename = "no-room")]
    InsufficientCapacity { vm: VmId, node: NodeId, shortage: Shortage },
    /// The host does not meet the VM's requirements.
    #[error("cannot place VM {vm} on {node}: {reason}")]
    Unfit { vm: VmId, node: NodeName, reason: Box<RefusalReason> },
    /// No host could run the VM's new generation, so the deployment is rejected and the VM is not stopped.
    #[error("VM {vm} was not updated, because its new generation cannot be placed: {waiting}")]
    NoPlace { vm: VmId, waiting: Box<WaitingOn> },
    #[error("the deployment contains no VMs")]
    EmptyDeployment,
    #[error("the deployment contains VM {vm} twice")]
    NamedTwice { vm: VmId },
    /// The VM belongs to another flake.
    #[error("VM {vm} is defined by {owner}, not by {source_id}")]
    OtherSource { vm: VmId, owner: SourceId, source_id: SourceId },
    /// A concurrent deployment changed the VM first.
    #[error("VM {vm} received generation {generation}{} while this deployment was in progress", from_suffix(.by.as_ref()))]
    DeployedMeanwhile { vm: VmId, generation: GenerationNumber, by: Option<Principal> },
    /// Two VMs claim the same exclusive resource. `claim` is stored in the replicated state, so it has the fixed
    /// wording of `Claim::stored_text`.
    #[error("VM {vm} cannot use {}: it is already used by VM {owner}", .claim.replace("hardware address", "MAC address"))]
    Claimed { vm: VmId, claim: String, owner: VmId },
    #[error("VM {vm} is being deleted")]
    BeingDeleted { vm: VmId },
    #[error(transparent)]
    Volume(#[from] VolumeRejection),
    #[error(transparent)]
    Membership(#[from] MembershipRejection),
    #[error(transparent)]
    Network(#[from] NetworkRejection),
    #[error(transparent)]
    Secret(#[from] SecretRejection),
    #[error(transparent)]
    Access(#[from] AccessRejection),
    #[error(transparent)]
    Task(#[from] TaskRejection),
    #[error(transparent)]
    Rollout(#[from] RolloutRejection),
    /// The deployment is not signed by the node that built it.
    #[error("the deployment is not signed by its builder")]
    NotSigned,
    /// The node that signed the deployment is not a builder, or its signing key is unknown.
    #[error("the deployment is signed by node {node}, which is not a builder with a known key")]
    NotABuilder { node: NodeId },
    /// The signature does not match the deployment.
    #[error("the deployment's signature by node {node} is invalid")]
    BadSignature { node: NodeId },
    #[error("cannot encode the spec of VM {vm}")]
    SpecEncoding { vm: VmId },
}

/// Why the state machine rejects a command that affects a volume.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "volume")]
#[expect(missing_docs, reason = "the fields are named in each message")]
pub enum VolumeRejection {
    #[error("volume {id} does not exist")]
    Unknown { id: VolumeId },
    /// The volume was abandoned: its disk image remains on the host, but the VM no longer uses it.
    #[error("volume {id} was abandoned; its image remains on the host as instance {instance}")]
    #[serde(rename = "given-up")]
    Abandoned {
        id: VolumeId,
        #[serde(rename = "life")]
        instance: Epoch,
    },
    /// The VM has no volumes.
    #[error("VM {vm} has no volumes to abandon")]
    None { vm: VmId },
    /// A VM is running with the volume, or is about to.
    #[error("volume {id} is in use: VM {} {}", .id.vm, if *.placed { "is placed on a host" } else { "is meant to be running" })]
    InUse { id: VolumeId, placed: bool },
    /// A volume's image path cannot change.
    #[error("the image of volume {id} is {image:?} and cannot be changed")]
    OtherImage { id: VolumeId, image: String },
    /// Changing the kind of a local volume would lose its data.
    #[error("volume {id} is local, and changing its kind would lose its data")]
    IsLocal { id: VolumeId },
    /// Two volumes name the same image file.
    #[error("the image {image:?} belongs to volume {owner}")]
    ImageTaken { image: String, owner: VolumeId },
    /// A VM's volumes are on different hosts.
    #[error("volume {one} of VM {vm} is on node {node}, but volume {other} is on node {elsewhere}")]
    Apart { vm: VmId, one: VolumeName, node: NodeId, other: VolumeName, elsewhere: NodeId },
    /// The VM would be placed away from its volume.
    #[error("volume {id} is on node {host}, so VM {} cannot be placed on node {node}", .id.vm)]
    Elsewhere { id: VolumeId, host: NodeId, node: NodeId },
    /// The volume's deletion has not finished.
    #[error("volume {id} is being deleted")]
    Going { id: VolumeId },
    /// The host lacks a shared volume.
    #[error("node {node} does not have the shared volume {name}")]
    NotShared { node: NodeId, name: VolumeName },
    /// A lost host may still write to the shared volume, so it could have two writers.
    #[error("the lost node {host} may still write to the shared volume {name}")]
    MayBeWritten { host: NodeId, name: VolumeName },
}

/// Why the state machine rejects a command that changes cluster membership.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "membership")]
#[expect(missing_docs, reason = "the fields are named in each message")]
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
    /// The join token's lifetime is zero or too long.
    #[error("the lifetime of a join token (--ttl) must be more than 0 and at most 30d")]
    TokenLifetime { ttl_ms: u64 },
    #[error("this join token already exists")]
    TokenKnown,
    /// The limit of stored join tokens is reached.
    #[error("the limit of {TOKENS_MAX} join tokens is reached")]
    TooManyTokens,
    #[error("the join token is unknown to this cluster, or expired long ago")]
    UnknownToken,
    #[error("the join token has expired")]
    TokenExpired,
    /// Another machine has used the join token.
    #[error("the join token has already been used")]
    TokenUsed,
    /// The machine requests roles that its token does not allow.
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
    #[error("node {name} still runs {}", blixard_types::text::count(.vms, "VM"))]
    HostsVms { name: NodeName, vms: usize },
    /// The node cannot be removed, because it still has volumes.
    #[error("node {name} still has {}", blixard_types::text::count(.volumes, "volume"))]
    HasVolumes { name: NodeName, volumes: usize },
    /// No VM is placed on a node that is being removed.
    #[error("node {name} is leaving the cluster")]
    Leaving { name: NodeName },
    /// The node's removal cannot be completed (`ForgetNode`), because it was never started (`RemoveNode`).
    #[error("node {name} is not leaving the cluster")]
    NotLeaving { name: NodeName },
}

/// Why the state machine rejects a command that affects the cluster network.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "network")]
#[expect(missing_docs, reason = "the fields are named in each message")]
pub enum NetworkRejection {
    #[error("the cluster network needs state machine version 5")]
    Unsupported,
    #[error("the cluster network is disabled")]
    Disabled,
    #[error(
        "VM {vm} has a published port or a health check with `port`, but the cluster network is disabled"
    )]
    NeedsAddress { vm: VmId },
    #[error("the range {range} has {} addresses, but the VMs and hosts need {needed}", .range.capacity())]
    RangeFull { range: AddressRange, needed: usize },
    /// A guest gets its address at boot, so the address cannot change while the VM is placed.
    #[error("cannot change the range {range}: VM {vm} is running with an address in it")]
    RangeInUse { range: AddressRange, vm: VmId },
    #[error("VM {vm} cannot publish port {port}/{protocol}: the hosts use it for SSH or for Blixard itself")]
    ReservedPort { vm: VmId, protocol: Protocol, port: u16 },
    #[error(
        "the tunnel of node {node} is invalid: expected a key of 32 bytes in base64, and a port other than 0"
    )]
    InvalidTunnel { node: NodeId },
    #[error("the tunnel key of node {node} is already used by node {other}")]
    KeyTaken { node: NodeId, other: NodeId },
    #[error(
        "the network report of node {node} is too large, or the cluster is below state machine version 10"
    )]
    InvalidReport { node: NodeId },
}

/// Why the state machine rejects a command that affects a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "secret")]
#[expect(missing_docs, reason = "the fields are named in each message")]
pub enum SecretRejection {
    #[error("secrets need state machine version 6")]
    Unsupported,
    #[error("the cluster has no key for secrets yet")]
    NoKey,
    #[error("secret {id} does not exist")]
    Unknown { id: SecretId },
    #[error("VM {vm} needs the secret {id}, which does not exist")]
    Missing { vm: VmId, id: SecretId },
    #[error("secret {id} is used by VM {vm}")]
    InUse { id: SecretId, vm: VmId },
    #[error(
        "cannot store secret {id}: a cluster holds at most {SECRETS_MAX} secrets, and {} MiB of them after encryption",
        SECRETS_MAX_BYTES >> 20
    )]
    Full { id: SecretId },
    #[error("rotating a key needs state machine version 10")]
    RotationUnsupported,
    #[error("the cluster key was rotated while secret {id} was being stored")]
    KeyChanged { id: SecretId },
    #[error("server {name} is being removed, and would receive the new key")]
    ServerLeaving { name: NodeName },
    #[error(
        "a former server has the key of the certificate authority, and could use it to fetch the new key"
    )]
    AuthorityExposed,
    #[error("the certificate authority is being rotated, and its old key could still fetch the new key")]
    AuthorityRotating,
}

fn from_suffix(by: Option<&Principal>) -> String {
    by.map(|by| format!(" from {by}")).unwrap_or_default()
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
