//! The commands in the Raft log, and their outcomes.
//!
//! Time, IDs and random numbers are part of a command, because `apply` must be deterministic. From state machine
//! version 13, the log stores the serde form of [`Command`], so its names must not change.

use blixard_model::{
    CertificateSerial, ClosureRef, ClusterId, DaemonId, Definition, DeploymentId, Epoch, GenerationNumber,
    NodeId, NodeName, OperationId, RequestId, Revision, Sha256Hash, StorePath, VmId,
};
use serde::{Deserialize, Serialize};

use crate::cluster::state::version::StateMachineVersion;
use crate::deploy::state::signature::{BuilderSignature, NodeKey};
use crate::model::{
    CachedVm, Desired, EvaluationKey, Files, FlakeName, NamedFlake, NodeFacts, Principal, Roles, SourceId,
    VmReport,
};
use crate::time::UnixMillis;

pub use crate::access::command::AccessCommand;
pub use crate::cluster::command::{AdmitNode, MembershipCommand, RotationReport};
pub use crate::data::command::{
    CopyRequest, DataChoice, DataCommand, DataReport, Download, MoveRequest, OperationRequest, PhaseResult,
    PhaseStatus, VolumeCommand,
};
pub use crate::fencing::command::FenceCommand;
pub use crate::gitops::command::{AutomationCommand, GitopsControl, GitopsReport, GitopsRound};
pub use crate::ingress::command::IngressCommand;
pub use crate::network::command::NetworkCommand;
pub use crate::rollout::command::{Control, DeployData, DeployRollout, Note, RolloutCommand, ShownRollback};
pub use crate::scheduler::command::PlacementCommand;
pub use crate::secret::command::{SecretCommand, ValueCommand};
pub use crate::task::command::TaskCommand;

/// Maximum size of an encoded command. A larger one is rejected before it reaches the log. It fits a deployment of 500
/// VMs with long names. A message between servers must hold one such command plus 1 MiB of others.
pub const COMMAND_MAX_BYTES: usize = 960 << 10;

/// A state machine command with its metadata, as stored in the Raft log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    /// The idempotency key. A request is applied once, however often it is proposed.
    pub request: RequestId,
    /// When the leader proposed the command.
    pub at: UnixMillis,
    /// Who requested the command. `None` for the cluster's own decisions.
    pub by: Option<Principal>,
    pub command: Command,
}

/// A change of the cluster's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub enum Command {
    /// Gives a new cluster its identity. It is the first command of every log.
    InitCluster {
        cluster: ClusterId,
        /// The version of the state machine's behaviour that the new cluster starts with.
        machine_version: StateMachineVersion,
    },
    /// Adds a node, or renames it and changes its roles.
    RegisterNode {
        node: NodeId,
        /// The node's name, unique in the cluster.
        name: NodeName,
        roles: Roles,
    },
    /// A daemon has started on a node. From now on, only its reports are accepted.
    OpenSession {
        node: NodeId,
        daemon: DaemonId,
        /// The kernel's boot ID, which changes when the machine reboots.
        boot: String,
        /// The node's hardware, software and host policy, as its daemon reports them.
        facts: Box<NodeFacts>,
    },
    /// Publishes a node's signing key.
    SetNodeKey { node: NodeId, key: NodeKey },
    /// Deploys VMs: adds a new generation to each VM that changed.
    Deploy(Deploy),
    /// Assigns a host to a VM that has none.
    Place {
        vm: VmId,
        node: NodeId,
        /// The number of the new placement: one more than the VM's last epoch.
        epoch: Epoch,
    },
    /// A host reports the status of a VM.
    Report {
        node: NodeId,
        daemon: DaemonId,
        /// The daemon's report sequence number. An older report that arrives later is rejected.
        sequence: u64,
        vm: VmId,
        /// The epoch of the VM placement that the report is about.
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
        /// The epoch of the VM's current placement, which ends.
        epoch: Epoch,
    },
    /// Deletes a VM once it has stopped.
    DeleteVm {
        vm: VmId,
        /// Whether the VM's files are deleted too.
        files: Files,
        /// For a deletion by `deploy --prune`, the flake that the VM must still belong to.
        source: Option<SourceId>,
        /// For a deletion by `deploy --prune`, the revision of the cluster state when the flake was evaluated.
        base_revision: Option<Revision>,
    },
    /// Deletes the unused generations of every VM, except for its newest ones.
    ForgetGenerations {
        /// How many of the VM's newest generations to keep.
        keep: u64,
    },
    /// Caches the result of a flake evaluation in the cluster state. Only releases up to 0.4.0 propose it.
    CacheEvaluation(CacheEvaluation),
    /// Records that a builder has reused a wrong result, or that the VM has been deployed again since.
    StaleEvaluation { stale: super::StaleEvaluation, is_resolved: bool },
    /// Deletes or abandons a volume.
    Volume(VolumeCommand),
    /// A command for rebalancing, preemption or standby hosts.
    Placement(PlacementCommand),
    /// A command about host leases, lost hosts, or whether a host accepts VMs.
    Fence(FenceCommand),
    /// A command that changes the cluster's nodes, join tokens or certificates.
    Membership(MembershipCommand),
    /// A command that changes the cluster network.
    Network(NetworkCommand),
    /// A command that changes the cluster key or a secret.
    Secret(SecretCommand),
    /// A command that changes the policy or an API token.
    Access(AccessCommand),
    /// A command that starts or cancels a run of a task.
    Task(TaskCommand),
    /// A command that advances, controls or undoes a deployment.
    Rollout(RolloutCommand),
    /// A command for an operation, a snapshot or a backup.
    Data(DataCommand),
    /// A command that obtains or renews a certificate.
    Ingress(IngressCommand),
    /// A command for GitOps, notifications or a failed build.
    Automation(AutomationCommand),
    /// Boots the only VM of this deployment on a copy of its data, and deploys nothing. The outcome is `Begun`.
    Rehearse(Deploy),
    /// Carries the hash of the replicated state at an earlier log entry. A server whose own hash differs stops.
    CheckDigest {
        /// The earlier log entry after which the servers compare the hashes of their replicated state.
        revision: Revision,
        /// The hash of the replicated state after the log entry `revision`.
        digest: Sha256Hash,
        /// The state machine version in effect after the entry `revision`.
        machine_version: StateMachineVersion,
    },
    /// A server announces the state machine versions that it supports.
    AnnounceVersion {
        node: NodeId,
        /// The newest state machine version that the server supports.
        newest: StateMachineVersion,
    },
}

/// Whether a kind of command is proposed on behalf of an API client, or of the cluster itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// The command is proposed on behalf of an API client.
    Caller,
    /// The command is the cluster's own: the servers and hosts need it to keep each VM running exactly once.
    Cluster,
}

impl Command {
    /// On whose behalf this command is proposed.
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
            | Self::Network(NetworkCommand::AnnounceTunnel { .. } | NetworkCommand::Report { .. })
            | Self::Task(TaskCommand::Fire { .. } | TaskCommand::TimeOut { .. })
            | Self::Rollout(RolloutCommand::Advance | RolloutCommand::MakeRoom { .. })
            | Self::Data(
                DataCommand::Report { .. }
                | DataCommand::MissBackup { .. }
                | DataCommand::EndClusterBackup(_)
                | DataCommand::EndClusterRetention(_),
            )
            | Self::Ingress(IngressCommand::Begin { .. } | IngressCommand::End { .. })
            | Self::Automation(
                AutomationCommand::Report { .. }
                | AutomationCommand::Delivered { .. }
                | AutomationCommand::DeliveryStatus { .. },
            )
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
            | Self::StaleEvaluation { .. }
            | Self::Volume(_)
            | Self::Placement(_)
            | Self::Network(NetworkCommand::Enable { .. })
            | Self::Secret(_)
            | Self::Access(_)
            | Self::Task(TaskCommand::Run { .. } | TaskCommand::Cancel { .. })
            | Self::Rollout(_)
            | Self::Data(_)
            | Self::Ingress(IngressCommand::Renew { .. })
            | Self::Automation(AutomationCommand::Control { .. } | AutomationCommand::BuildFailed(_))
            | Self::Rehearse(_)
            | Self::Membership(_) => Caller::Caller,
        }
    }
}

/// The VMs that one `blixard deploy` has evaluated and built.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Deploy {
    pub deployment: DeploymentId,
    /// The location of the flake that defines the VMs.
    pub source: SourceId,
    /// The flake's name and commit, if it has a name. Needs state machine version 6.
    pub named: Option<NamedFlake>,
    /// Whether the deployment may take over VMs that another flake defines.
    pub take_over: TakeOver,
    pub vms: Vec<VmDefinition>,
    /// The signature of the node that built the deployment.
    pub builder: Option<BuilderSignature>,
    /// The cluster's revision when the deployment began. `None` skips the check for concurrent deployments.
    pub base_revision: Option<Revision>,
    /// The replicas and the order. Ignored before state machine version 9.
    pub rollout: DeployRollout,
}

/// What a deployment does with a VM that another flake already defines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TakeOver {
    /// The deployment is rejected if another flake defines the VM.
    Refuse,
    /// The VM belongs to the deployed flake from now on.
    Allow,
}

/// A VM as a deployment defines it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct VmDefinition {
    pub vm: VmId,
    /// The Nix derivation of the runner, the package that starts the VM.
    pub drv: StorePath,
    /// The Nix platform that the VM is built for, such as `x86_64-linux`.
    pub system: String,
    /// The Nix closure of the runner, the package that starts the VM.
    pub closure: ClosureRef,
    #[serde(with = "blixard_model::stored")]
    pub spec: Definition,
}

/// The result of a flake evaluation whose VMs were all built and deployed. It refers to that deployment's specs by
/// their hashes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CacheEvaluation {
    /// The cache key: a hash of everything that the flake evaluation depends on.
    pub key: EvaluationKey,
    /// The VMs that the flake defines, in the order of evaluation.
    pub vms: Vec<CachedVm>,
    /// The names under the flake's `nixosConfigurations`, if all VMs were selected and the flake can list them.
    pub configurations: Option<Vec<String>>,
    /// The flake's `blixard.name`. Needs state machine version 6.
    pub name: Option<FlakeName>,
    /// The flake's `blixard.deployment.onFailure`. Needs state machine version 9.
    pub on_failure: blixard_model::settings::OnFailure,
}

/// The result of an accepted command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command changed the cluster state.
    Changed { revision: Revision },
    /// The command changed nothing, because the cluster state was already as requested.
    Unchanged,
    /// The node may be issued a TLS certificate.
    Certified {
        revision: Revision,
        node: NodeId,
        /// The certificate's serial number.
        serial: CertificateSerial,
    },
    /// A long operation has begun.
    Begun { revision: Revision, operation: OperationId },
    /// A deployment was accepted.
    Deployed {
        revision: Revision,
        /// The deployment's effect on each VM, in the order of the command.
        vms: Vec<DeployedVm>,
    },
}

/// The effect of a deployment on one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployedVm {
    pub vm: VmId,
    /// The generation that the VM should run after the deployment.
    pub generation: GenerationNumber,
    pub change: VmChange,
}

/// How a deployment changes a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VmChange {
    /// The deployment creates the VM.
    Added,
    /// The deployment adds a new generation to an existing VM.
    Changed,
    /// The closure and the spec are unchanged, so there is no new generation.
    Unchanged,
}
