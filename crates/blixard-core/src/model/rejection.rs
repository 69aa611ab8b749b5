//! Why a command is rejected.
//!
//! Rejections are stored in the state for request deduplication, so their serialised form affects the state hash that
//! the servers compare. The messages are not stored, and may change.

use blixard_model::{Epoch, GenerationNumber, Incarnation, NodeId, NodeName, VmId};
use serde::{Deserialize, Serialize};

pub use crate::access::error::AccessRejection;
pub use crate::cluster::error::MembershipRejection;
pub use crate::data::error::{DataRejection, RenameObstacle, Unmovable, VolumeRejection};
pub use crate::gitops::error::GitopsRejection;
pub use crate::ingress::error::IngressRejection;
use crate::model::{Principal, REQUESTS_MAX, Shortage, SourceId};
pub use crate::network::error::NetworkRejection;
pub use crate::rollout::error::RolloutRejection;
pub use crate::secret::error::SecretRejection;
pub use crate::task::error::TaskRejection;
use crate::vm::state::pending::{RefusalReason, WaitingOn};

/// Why the state machine rejects a command: the invariant that it would break.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "rejection")]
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
    #[error("the command was proposed by the leader of Raft term {term}, which is not the current term")]
    OtherLeadership { term: u64 },
    /// Only a host whose lease has a deadline can be marked as lost by a heartbeat timeout.
    #[error("node {node} holds no lease with a deadline")]
    NoDeadline { node: NodeId },
    /// The host may hold an extended lease, so it cannot be declared lost yet.
    #[error("node {node} may still hold the extended lease of its stopped daemon")]
    LeaseExtended { node: NodeId },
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
    #[error("VM {vm} does not fit on {}: {shortage}", name.clone().unwrap_or_else(|| format!("node {node}")))]
    #[serde(rename = "no-room")]
    InsufficientCapacity {
        vm: VmId,
        node: NodeId,
        /// Set from state machine version 13, because the state stores rejections.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        name: Option<String>,
        shortage: Shortage,
    },
    #[error("cannot place VM {vm} on {node}: {reason}")]
    Unfit { vm: VmId, node: NodeName, reason: Box<RefusalReason> },
    /// No host could run the VM's new generation, so the deployment is rejected and the VM is not stopped.
    #[error("VM {vm} was not updated, because its new generation cannot be placed: {waiting}")]
    NoPlace { vm: VmId, waiting: Box<WaitingOn> },
    #[error("the deployment contains no VMs")]
    EmptyDeployment,
    #[error("the deployment contains VM {vm} twice")]
    NamedTwice { vm: VmId },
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
    #[error(transparent)]
    Data(#[from] DataRejection),
    #[error(transparent)]
    Ingress(#[from] IngressRejection),
    #[error(transparent)]
    Gitops(#[from] GitopsRejection),
    #[error("the deployment is not signed by its builder")]
    NotSigned,
    #[error("the deployment is signed by node {node}, which is not a builder with a known key")]
    NotABuilder { node: NodeId },
    #[error("the deployment's signature by node {node} is invalid")]
    BadSignature { node: NodeId },
    #[error("cannot encode the spec of VM {vm}")]
    SpecEncoding { vm: VmId },
}

impl Rejection {
    /// Why a step of an operation was refused. Unlike the message, this text is stored, and must not change.
    pub(crate) fn stored_summary(&self) -> String {
        match self {
            Self::Data(DataRejection::NoSpace { node, wanted_mib, free_mib, .. }) => {
                format!("it needs {wanted_mib} MiB of disk space, but {node} has {free_mib} MiB left")
            }
            Self::Access(AccessRejection::QuotaExceeded { tenant, .. }) => {
                format!("it exceeds the quota of tenant {tenant}")
            }
            Self::Data(DataRejection::OldHost { node }) => {
                format!("blixardd on {node} must be upgraded first")
            }
            _ => "the VM's volumes or generations have changed".to_owned(),
        }
    }
}

fn from_suffix(by: Option<&Principal>) -> String {
    by.map_or_default(|by| format!(" from {by}"))
}
