//! A VM: its generations, its desired state and its lifecycle.
//!
//! ```text
//!            Place(e + 1)             Report(Starting)             Report(Running)
//! Unplaced ───────────────▶ Placed(e) ───────────────▶ Starting ───────────────▶ Running
//!    ▲                        │                            │                        │
//!    └────────────────────────┴────────────────────────────┴────────────────────────┘
//!                      Report(Stopped | Failed | Succeeded), or the host is lost
//! ```
//!
//! An epoch ends permanently: the VM runs again only through a new placement, so a late report is never mistaken for
//! one about a later placement. A task that has succeeded is placed again only for a new generation or a start.

pub(crate) mod boot_history;
pub(crate) mod device;
pub(crate) mod diagnosis;
pub mod exit;
pub(crate) mod index;
mod lookup;
pub(crate) mod movement;
pub mod pending;
pub(crate) mod settings;

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{
    ClosureRef, DeploymentId, Epoch, FailureReason, GenerationNumber, NodeId, Revision, Sha256Hash,
    StorePath, VmId,
};
use serde::{Deserialize, Serialize};

use crate::model::{
    BootHistory, NamedFlake, Principal, RunDiagnosis, SourceId, Standbys, TaskState, VmRollout,
};
use crate::time::UnixMillis;

/// Number of generations kept per VM. Older ones are deleted, along with their Nix GC roots.
pub const GENERATIONS_KEPT: usize = 10;

/// The replicated record of one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Vm {
    /// The location of the flake that defines the VM.
    pub source: SourceId,
    /// That flake's name and last deployed commit, if it has a name. Set only from state machine version 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub named: Option<NamedFlake>,
    /// Whether the VM should be running or stopped. A deployment never changes this.
    pub desired: Desired,
    /// Number of start and stop requests for the VM, including those that changed nothing.
    #[serde(default)]
    #[serde(rename = "wishes")]
    pub desired_state_requests: u64,
    /// Whether the VM is deleted once it has stopped.
    pub deletion: Deletion,
    /// Whether the VM's files on its host are deleted with it.
    #[serde(default)]
    pub files: Files,
    /// Whether the VM's placement must end so that a new one can follow.
    #[serde(default)]
    pub restart: Restart,
    /// The host that the VM is moving away from, until it is healthy on another.
    #[serde(default)]
    pub moves_from: Option<NodeId>,
    /// Whether the VM's move to another host is part of a rebalance, which chooses the destination without regard to
    /// prefetched closures.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub balances: bool,
    /// The VM's most recent generations, by number.
    pub generations: BTreeMap<GenerationNumber, Generation>,
    /// The generation that the VM should run.
    pub target: GenerationNumber,
    pub run: Run,
    /// The VM's newest epoch. Before its first placement, this is [`crate::model::ClusterState::retired_epoch`] at its
    /// creation.
    pub last_epoch: Epoch,
    /// The host that the VM was most recently placed on.
    pub last_host: Option<NodeId>,
    /// The VM's previous host, which keeps the closure until the VM runs elsewhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub came_from: Option<NodeId>,
    /// The VM's standby hosts, which prefetch its closure so that it can fail over quickly.
    #[serde(default, skip_serializing_if = "Standbys::is_empty")]
    pub standbys: Standbys,
    /// The generation with which the VM's unit was started, if it has since taken another in place. Set only from state
    /// machine version 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub booted: Option<GenerationNumber>,
    /// The generation whose closure the VM's host is prefetching while another one runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preparing: Option<Preparing>,
    /// Sequence number of the latest report about the VM's placement from its host's current daemon, or 0.
    #[serde(rename = "heard")]
    pub last_report_sequence: u64,
    /// Whether the VM's latest placement keeps running when its host is cut off from the cluster.
    #[serde(default)]
    pub in_partition: InPartition,
    /// Number of consecutive placements in which the VM's target generation failed without becoming healthy.
    pub failures: u32,
    /// Number of the VM's placements that failed because of the host, for example a full disk. Reset together with
    /// `failures`.
    #[serde(default)]
    #[serde(rename = "hindrances")]
    pub host_failures: u32,
    /// The hosts on which the VM has recently failed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub failed_on: BTreeSet<NodeId>,
    /// The higher-priority VM for which this VM was stopped, until this VM is placed again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preempted_by: Option<VmId>,
    /// The VM's last rollback to an earlier generation. The next deployment clears it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "returned")]
    pub rollback: Option<Rollback>,
    /// When the VM's host last reported that a generation began to run. Recorded from state machine version 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<UnixMillis>,
    /// The number (epoch) of the VM placement that the VM's host must end without a graceful shutdown. Set only from
    /// state machine version 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kill_epoch: Option<Epoch>,
    /// The recent runs of a task, and the progress of its schedule. Set only from state machine version 8.
    #[serde(default, skip_serializing_if = "TaskState::is_default")]
    pub task: TaskState,
    /// The VM's group and its latest deployment. Set only from state machine version 9.
    #[serde(default, skip_serializing_if = "VmRollout::is_default")]
    pub rollout: VmRollout,
    /// May describe an earlier run; see [`Vm::diagnosis`]. Set only from state machine version 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_diagnosis: Option<Box<RunDiagnosis>>,
    /// The latest unrequested exits, newest first. Recorded from state machine version 11.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exits: Vec<(GenerationNumber, UnixMillis)>,
    /// Set once the host has announced a switch, until the VM's unit is replaced. Set only from state machine version 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switch: Option<Switch>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Switch {
    /// The guest may have left the generation of its [`Phase`].
    Begun,
    Ended,
}

/// A rollback from a generation that never became healthy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Rollback {
    /// The VM generation that failed and was rolled back.
    pub from: GenerationNumber,
    /// Why the generation failed, as reported by the host.
    pub reason: String,
}

impl Vm {
    pub fn is_switching(&self) -> bool {
        self.switch == Some(Switch::Begun)
    }

    /// The generation that the VM should run.
    pub fn target_generation(&self) -> Option<&Generation> {
        self.generations.get(&self.target)
    }

    /// The VM's newest deployed generation, if that was added after `base_revision`.
    pub fn newer_than(&self, base_revision: Revision) -> Option<(GenerationNumber, &Generation)> {
        let (&number, newest) = self.generations.iter().rfind(|(_, added)| !added.is_secret_change())?;
        (newest.revision > base_revision).then_some((number, newest))
    }

    /// Why the VM is down or unhealthy, if its host has reported that.
    pub fn failure(&self) -> Option<&str> {
        match &self.run {
            Run::Unplaced { why: Unplaced::Failed { reason, .. } } if self.tries() > 0 => Some(reason),
            Run::Placed {
                phase: Phase::Running { health: HealthStatus::Unhealthy { reason }, .. }, ..
            } => Some(reason),
            _ => None,
        }
    }

    /// Clears the failure history, so that the next start has no backoff.
    pub(crate) fn reset_failures(&mut self) {
        (self.failures, self.host_failures) = (0, 0);
        self.failed_on.clear();
    }

    /// Number of consecutive failures, of the guest or of the host.
    pub fn tries(&self) -> u32 {
        self.failures.saturating_add(self.host_failures)
    }

    /// The VM's newest generation that was healthy, which a rollback returns to.
    pub(crate) fn last_healthy(&self) -> Option<GenerationNumber> {
        self.generations.iter().rfind(|(_, generation)| generation.was_healthy()).map(|(&number, _)| number)
    }

    /// Whether the VM should keep running on its current host.
    pub fn should_keep_placement(&self) -> bool {
        self.wanted() && self.restart == Restart::No
    }

    /// Records the VM's placement on `node`, and the host that it came from.
    pub(crate) fn record_placement(&mut self, node: NodeId) {
        // Keep the earliest host that the VM came from. After failed starts on several hosts, it is still the one with
        // the closure.
        let from = self.came_from.or(self.last_host);
        self.came_from = from.filter(|&from| from != node);
        self.last_host = Some(node);
    }

    /// The host that must delete the VM's files before the VM is removed from the state.
    pub fn discards(&self) -> Option<NodeId> {
        let has_ended = self.deletion == Deletion::Requested && self.run.host().is_none();
        if has_ended && self.files == Files::Discard { self.last_host } else { None }
    }

    /// Whether the VM should be running on some host.
    pub fn wanted(&self) -> bool {
        self.desired == Desired::Running
            && self.deletion == Deletion::Keep
            && !self.is_done()
            && !self.task.idle
            && !self.rollout.held
    }

    /// Whether the VM is a task whose target generation has succeeded.
    pub fn is_done(&self) -> bool {
        matches!(self.run, Run::Unplaced { why: Unplaced::Succeeded { generation, .. } } if generation == self.target)
    }
}

impl Rollback {
    /// Describes the rollback to generation `to` for users.
    pub fn describe(&self, to: GenerationNumber) -> String {
        format!(
            "rolled back to generation {to}: generation {} did not become healthy: {}",
            self.from, self.reason
        )
    }
}

/// A VM generation whose closure a host is prefetching while the previous generation runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Preparing {
    pub generation: GenerationNumber,
    /// Why the host last failed to prefetch the VM's closure. The prefetch is retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "trouble")]
    pub last_error: Option<String>,
}

/// The desired state of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Desired {
    Running,
    Stopped,
}

/// Whether a VM is deleted once it has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Deletion {
    Keep,
    Requested,
}

/// What happens to the files of a deleted VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Files {
    /// The deleted VM's files stay on its host.
    #[default]
    Keep,
    /// The VM's host deletes the VM's files and reports that, before the VM is removed from the state.
    Discard,
}

/// Whether a VM's placement must end so that the VM is placed again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Restart {
    /// No restart is requested: the VM keeps its current placement.
    #[default]
    No,
    /// The VM's host stops the VM, and then the VM is placed again.
    Requested,
    /// The VM is stopped and placed again, because its host cannot run the target generation. Unlike with `Requested`,
    /// a request to stop the VM does not cancel this.
    Leaves,
}

impl Restart {
    /// Returns the VM's restart status after a restart is requested.
    #[must_use]
    pub(crate) fn requested(self) -> Self {
        if self == Self::No { Self::Requested } else { self }
    }
}

/// How a VM behaves when its host is cut off from the cluster. This belongs to a placement (epoch) and not to a
/// generation, because a generation with `onPartition = "keep"` may still run after one with `stop` has been deployed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InPartition {
    /// The VM is killed when its host's lease expires.
    #[default]
    Stops,
    /// The VM may keep running when its host is cut off from the cluster: every generation deployed during this
    /// placement had `onPartition = "keep"`.
    MayRun,
    /// The VM may stop or keep running when its host is cut off from the cluster: generations with both settings were
    /// deployed during this placement.
    Either,
    /// The VM may keep running when its host is cut off from the cluster, but is placed elsewhere once its host is lost
    /// (`onPartition = "replace"`).
    Replaced,
}

/// The names under which a generation was deployed, before its VM was renamed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FormerName {
    pub vm: VmId,
    pub workload: VmId,
}

/// One version of a VM: a closure, a spec and settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Generation {
    /// The Nix closure of the runner, the package that starts the VM.
    pub closure: ClosureRef,
    /// The hash of the generation's spec, under which the cluster state stores the spec.
    pub spec: Sha256Hash,
    /// The Nix derivation of the runner, the package that starts the VM.
    pub drv: StorePath,
    /// The Nix platform that the VM is built for, such as `x86_64-linux`.
    pub system: String,
    /// The deployment that added this generation of the VM.
    pub deployment: DeploymentId,
    /// The node that built and signed this generation of the VM.
    #[serde(default)]
    pub builder: Option<NodeId>,
    pub at: UnixMillis,
    /// Who deployed this generation of the VM, or has taken it over since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<Principal>,
    /// The revision of the cluster state that added this generation of the VM.
    #[serde(default)]
    pub revision: Revision,
    #[serde(default, skip_serializing_if = "HealthHistory::is_none")]
    #[serde(rename = "proof")]
    pub health_history: HealthHistory,
    /// The revision of the latest change of secrets that this generation includes. Set only from state machine version 10.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub secrets_at: Revision,
    /// The guest's ports that have ever answered. Set only from state machine version 11.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub answered: BTreeSet<u16>,
    /// The hash of the settings, unless they are the defaults. This and the rest are set only from state machine version 12.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<Sha256Hash>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<Box<FormerName>>,
    #[serde(default, skip_serializing_if = "BootHistory::is_default")]
    pub boot_history: BootHistory,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero(revision: &Revision) -> bool {
    *revision == Revision::default()
}

impl Generation {
    /// Whether a change of secrets added this generation, as a copy of another.
    pub fn is_secret_change(&self) -> bool {
        self.secrets_at == self.revision && !is_zero(&self.revision)
    }
}

/// Whether a generation has ever been healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HealthHistory {
    #[default]
    None,
    #[serde(rename = "was-healthy")]
    EverHealthy,
}

impl HealthHistory {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
    fn is_none(&self) -> bool {
        *self == Self::None
    }
}

/// Where a VM is in its lifecycle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Run {
    /// The VM has no host, and may be placed.
    Unplaced { why: Unplaced },
    /// The VM is on a host, which is the only one that may run it.
    Placed { node: NodeId, epoch: Epoch, phase: Phase },
}

impl Run {
    /// The VM's host, if the VM is placed.
    pub fn host(&self) -> Option<NodeId> {
        match self {
            Self::Placed { node, .. } => Some(*node),
            Self::Unplaced { .. } => None,
        }
    }

    /// The generation of the VM that its host last reported.
    pub fn generation(&self) -> Option<GenerationNumber> {
        match self {
            Self::Placed { phase: Phase::Fetching { generation }, .. }
            | Self::Placed { phase: Phase::Starting { generation }, .. }
            | Self::Placed { phase: Phase::Running { generation, .. }, .. } => Some(*generation),
            Self::Placed { phase: Phase::Assigned, .. } | Self::Unplaced { .. } => None,
        }
    }
}

/// Why a VM has no host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Unplaced {
    /// The VM has never been placed.
    New,
    /// The VM's host has stopped it.
    Stopped,
    /// The VM's host was lost, and can no longer run it.
    Lost { node: NodeId },
    /// A task has finished successfully.
    Succeeded { at: UnixMillis, generation: GenerationNumber },
    /// The VM exited, or could not be started.
    Failed {
        /// Why the VM failed, as reported by its host.
        reason: FailureReason,
        at: UnixMillis,
        generation: GenerationNumber,
        /// Whether the host was at fault. Such a VM is retried without limit.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        #[serde(rename = "hindered")]
        host_failed: bool,
    },
}

/// How far a host has got in starting a VM that is placed on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The VM is placed, but its host has not reported on it yet.
    Assigned,
    /// The host is fetching the closure from other nodes.
    Fetching { generation: GenerationNumber },
    /// The host is starting the VM.
    Starting { generation: GenerationNumber },
    /// The hypervisor is running.
    Running { generation: GenerationNumber, health: HealthStatus },
}

/// The health of a running VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HealthStatus {
    Pending,
    /// The VM sent READY or stayed active long enough, and all checks passed.
    Healthy,
    /// The VM did not become healthy by its deadline.
    Unhealthy {
        reason: FailureReason,
    },
}

/// Maximum length of a failure reason that a host reports. The rest is truncated. This is far below the command size
/// limit.
pub const REASON_MAX_BYTES: usize = 4096;

/// Truncates a failure reason to [`REASON_MAX_BYTES`].
pub fn cut_reason(reason: &str) -> &str {
    reason.get(..reason.floor_char_boundary(REASON_MAX_BYTES)).unwrap_or_default()
}
