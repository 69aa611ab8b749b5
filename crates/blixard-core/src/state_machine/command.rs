//! The commands in the Raft log, and their outcomes.
//!
//! Time, IDs and random numbers are part of a command, because `apply` must be deterministic. `blixard-proto` defines
//! the encoding.

mod fence;
mod membership;
mod placement;
mod volume;

use blixard_types::{
    CertificateSerial, ClosureRef, ClusterId, DaemonId, DeploymentId, Epoch, GenerationNumber, NodeId,
};
use blixard_types::{NodeName, RequestId, Revision, Sha256Hash, Spec, StorePath, VmId};
use serde::{Deserialize, Serialize};

pub use membership::{AdmitNode, MembershipCommand};

use crate::ports::UnixMillis;
use crate::state_machine::principal::Principal;
use crate::state_machine::signature::{BuilderSignature, NodeKey};
use crate::state_machine::state::{
    CachedVm, Desired, EvaluationKey, Files, NodeFacts, Roles, SourceId, VmReport,
};
use crate::state_machine::version::StateMachineVersion;
pub use fence::FenceCommand;
pub use placement::PlacementCommand;
pub use volume::VolumeCommand;

/// Maximum size of an encoded command. A larger one is rejected before it reaches the log. It fits a deployment of 500
/// VMs with long names. A message between servers must hold one such command plus 1 MiB of others.
pub const COMMAND_MAX_BYTES: usize = 960 << 10;

/// A command with its metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    /// The idempotency key. A request is applied once, however often it is proposed.
    pub request: RequestId,
    /// When the leader proposed it.
    pub at: UnixMillis,
    /// Who requested it. `None` for the cluster's own decisions.
    pub by: Option<Principal>,
    pub command: Command,
}

/// A change of the cluster's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Gives a new cluster its identity. It is the first command of every log.
    InitCluster {
        cluster: ClusterId,
        /// The initial state machine version.
        machine_version: StateMachineVersion,
    },
    /// Adds a node, or renames it and changes its roles.
    RegisterNode {
        node: NodeId,
        /// Its name, unique in the cluster.
        name: NodeName,
        roles: Roles,
    },
    /// A daemon has started on a node. From now on, only its reports are accepted.
    OpenSession {
        node: NodeId,
        daemon: DaemonId,
        /// The kernel's boot ID.
        boot: String,
        /// The node's hardware and policy.
        facts: NodeFacts,
    },
    /// Publishes a node's signing key.
    SetNodeKey { node: NodeId, key: NodeKey },
    /// Adds generations.
    Deploy(Deploy),
    /// Places a VM that has no host.
    Place {
        vm: VmId,
        node: NodeId,
        /// One more than its last epoch.
        epoch: Epoch,
    },
    /// A host reports the status of a VM.
    Report {
        node: NodeId,
        daemon: DaemonId,
        /// The daemon's report sequence number. An older report that arrives later is rejected.
        sequence: u64,
        vm: VmId,
        /// The epoch that the report is about.
        epoch: Epoch,
        report: VmReport,
    },
    /// Starts or stops a VM.
    SetDesired { vm: VmId, desired: Desired },
    /// Stops a VM without a graceful shutdown. Requires state machine version 2.
    KillVm { vm: VmId },
    /// Stops a VM that should run, and places it again.
    RestartVm { vm: VmId },
    /// Stops a VM so that it is placed on another host.
    MoveVm {
        vm: VmId,
        /// The epoch to end.
        epoch: Epoch,
    },
    /// Deletes a VM once it has stopped.
    DeleteVm {
        vm: VmId,
        /// Whether its files are deleted too.
        files: Files,
        /// When pruning, the flake that the VM must still belong to.
        source: Option<SourceId>,
        /// When pruning, the cluster's revision when that flake was evaluated.
        base_revision: Option<Revision>,
    },
    /// Prunes the unused generations of every VM, except the newest.
    ForgetGenerations {
        /// How many of the newest to keep.
        keep: u64,
    },
    /// Adds an entry to the evaluation cache.
    CacheEvaluation(CacheEvaluation),
    /// Deletes or abandons a volume.
    Volume(VolumeCommand),
    /// Rebalancing, preemption and standby copies.
    Placement(PlacementCommand),
    /// Leases, lost hosts and host eligibility.
    Fence(FenceCommand),
    /// Cluster membership.
    Membership(MembershipCommand),
    /// Carries the state digest at an earlier entry. A server whose digest differs stops.
    CheckDigest {
        /// The earlier entry.
        revision: Revision,
        /// The digest of the state after it.
        digest: Sha256Hash,
        /// The state machine version after it.
        machine_version: StateMachineVersion,
    },
    /// A server announces the state machine versions that it supports.
    AnnounceVersion {
        node: NodeId,
        /// The newest supported version.
        newest: StateMachineVersion,
    },
}

/// On whose behalf a kind of command is proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// An API client.
    Caller,
    /// The servers and hosts, to keep each VM running exactly once.
    Cluster,
}

impl Command {
    /// On whose behalf this command is proposed.
    #[must_use]
    pub const fn caller(&self) -> Caller {
        match self {
            Self::OpenSession { .. }
            | Self::Place { .. }
            | Self::Report { .. }
            | Self::MoveVm { .. }
            | Self::Placement(
                PlacementCommand::Preempt { .. }
                | PlacementCommand::EndRebalance
                | PlacementCommand::SetStandby { .. },
            )
            | Self::Fence(_)
            | Self::CheckDigest { .. }
            | Self::AnnounceVersion { .. } => Caller::Cluster,
            Self::InitCluster { .. }
            | Self::RegisterNode { .. }
            | Self::SetNodeKey { .. }
            | Self::Deploy(_)
            | Self::SetDesired { .. }
            | Self::KillVm { .. }
            | Self::RestartVm { .. }
            | Self::DeleteVm { .. }
            | Self::ForgetGenerations { .. }
            | Self::CacheEvaluation(_)
            | Self::Volume(_)
            | Self::Placement(_)
            | Self::Membership(_) => Caller::Caller,
        }
    }
}

/// One run of `deploy`, evaluated and built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deploy {
    pub deployment: DeploymentId,
    /// The flake that defines the VMs.
    pub source: SourceId,
    /// Whether VMs of other sources are taken over.
    pub take_over: TakeOver,
    pub vms: Vec<VmDefinition>,
    /// The builder's signature.
    pub builder: Option<BuilderSignature>,
    /// The cluster's revision when the deployment began. `None` skips the check for concurrent deployments.
    pub base_revision: Option<Revision>,
}

/// What happens to a VM that another source defines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TakeOver {
    /// The deployment is rejected.
    Refuse,
    /// It belongs to this source from now on.
    Allow,
}

/// A VM as a deployment defines it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VmDefinition {
    pub vm: VmId,
    /// The runner's derivation.
    pub drv: StorePath,
    /// The platform, such as `x86_64-linux`.
    pub system: String,
    /// The runner's closure.
    pub closure: ClosureRef,
    pub spec: Spec,
}

/// The result of an evaluation that was fully built and deployed. It refers to that deployment's specs by digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheEvaluation {
    /// What was evaluated.
    pub key: EvaluationKey,
    /// The VMs, in the evaluator's order.
    pub vms: Vec<CachedVm>,
    /// The names of the flake's configurations, if all VMs were selected and the flake can list them.
    pub configurations: Option<Vec<String>>,
}

/// The result of an accepted command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The state has changed.
    Changed { revision: Revision },
    /// The state was already as requested.
    Unchanged,
    /// A certificate may be issued.
    Certified {
        revision: Revision,
        node: NodeId,
        /// The certificate's serial number.
        serial: CertificateSerial,
    },
    /// A deployment was accepted.
    Deployed {
        revision: Revision,
        /// The effect on each VM, in the command's order.
        vms: Vec<DeployedVm>,
    },
}

/// The effect of a deployment on one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployedVm {
    pub vm: VmId,
    /// Its target generation.
    pub generation: GenerationNumber,
    pub change: VmChange,
}

/// How a deployment changes a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VmChange {
    /// The VM is new.
    Added,
    /// It has a new generation.
    Changed,
    /// The closure and the spec are unchanged, so there is no new generation.
    Unchanged,
}
