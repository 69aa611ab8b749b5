//! The records of deployments and rollbacks: what each changed, and how far it has got.
//!
//! ```text
//! Waiting ──▶ Started ──▶ Healthy (for `minHealthyMs`) ──▶ Done
//!    │           └───────────┴──▶ Failed
//!    └──▶ Skipped                          a revert sends a step through these phases again, towards `before`
//! ```

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::settings::{OnFailure, Protection};
use blixard_model::{Epoch, GenerationNumber, Revision, VmId};
use serde::{Deserialize, Serialize};

use crate::ingress::state::Guard;
use crate::model::command::Note;
use crate::model::rejection::Rejection;
use crate::model::{FlakeIdentity, NamedFlake, Principal, SourceId};
use crate::time::UnixMillis;

/// Number of finished deployments that are kept.
pub const DEPLOYMENTS_KEPT: usize = 100;
/// A flake that has VMs keeps this many in any case.
pub const DEPLOYMENTS_KEPT_PER_FLAKE: usize = 10;
/// Older deployments are dropped while the records have more steps than this in total.
pub const STEPS_KEPT: usize = 20_000;

/// A deployment or rollback that changed at least one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Deployment {
    pub kind: DeploymentKind,
    /// The location of the flake.
    pub source: SourceId,
    /// The flake's name, if it has one.
    pub named: Option<NamedFlake>,
    /// The Git revision of the flake, followed by `-dirty` if the tree had uncommitted changes.
    pub commit: Option<String>,
    pub by: Option<Principal>,
    pub started: UnixMillis,
    /// The revision that created the record.
    pub revision: Revision,
    pub on_failure: OnFailure,
    /// While this is set, no further VM is updated.
    pub paused: bool,
    /// The groups whose canaries an operator has approved.
    pub promoted: BTreeSet<VmId>,
    pub failure: Option<Failure>,
    /// `None` while the deployment is in progress.
    pub end: Option<DeploymentEnd>,
    /// The VMs that the deployment adds or changes.
    pub steps: BTreeMap<VmId, Step>,
    /// The VMs that were deleted by scaling, pruning or a rename, or that will be if the deployment succeeds.
    pub removed: Vec<VmId>,
    /// The VMs that would have been deleted if the deployment had succeeded. Set only from state machine version 10.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<VmId>,
    /// What the deployment means for data. Set only from state machine version 11.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<Note>,
    /// Whether a later deployment, which changed nothing, has removed the cause of the failure. Set only from version 12.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_resolved: bool,
    /// Set while VMs wait for their new guards to reach the proxies, and only from version 12.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guard_wait: Option<GuardWait>,
    /// Whether the later records that were dropped are all of other flakes. Set only from version 13.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_later_records: bool,
}

/// The start of the wait for a new guard. It counts only within one term, because no proxy is updated without a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GuardWait {
    pub term: u64,
    pub since: UnixMillis,
}

/// What created a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeploymentKind {
    Deploy,
    /// `blixard rollback`, which undoes the flake's deployments from number `from` on. `to` is the value of `--to`.
    Rollback {
        from: u64,
        to: Option<u64>,
    },
    /// `blixard vm rollback`.
    VmRollback,
    /// New values of secrets, or earlier ones. This and the next occur only from state machine version 10.
    Secret {
        goes_back: bool,
    },
    /// `blixard vm scale`.
    Scale,
}

impl DeploymentKind {
    /// Whether the VMs return to something that has run before. They then have no canaries, and go in reverse order.
    pub const fn is_rollback(self) -> bool {
        matches!(self, Self::Rollback { .. } | Self::VmRollback | Self::Secret { goes_back: true })
    }

    /// Whether the record changes the generations that a flake defines.
    pub const fn is_of_flake(self) -> bool {
        matches!(self, Self::Deploy | Self::Rollback { .. } | Self::VmRollback)
    }
}

/// When and how a deployment ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DeploymentEnd {
    pub at: UnixMillis,
    pub result: DeploymentResult,
}

/// The result of a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeploymentResult {
    Succeeded,
    /// A VM failed, and some VMs keep their new generation.
    Failed,
    /// A VM failed, and no service keeps its new generation.
    Reverted,
    Aborted,
    /// A later deployment or rollback took over its unfinished VMs.
    Superseded,
}

/// Why a deployment failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Failure {
    #[error("{vm}: {cause}")]
    Vm { vm: VmId, cause: Cause },
    #[error("the deployment was aborted")]
    Aborted,
}

/// Why a VM failed in a deployment. The state holds the data and not the message, so that the message can change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The first line of the reason that the host reported. It has no console output.
    #[error("{0}")]
    Reported(String),
    #[error("it exited or became unhealthy within `update.minHealthyMs`")]
    Unstable,
    #[error("no host can run it; `blixard vm explain` shows why")]
    NoHost,
    /// A VM or group in `update.after` failed, is stopped or no longer exists.
    #[error("it is updated after {0}, which has failed, is stopped or has no host")]
    Dependency(VmId),
    #[error("its sibling {0} has failed, so stopping it would exceed `update.maxParallel`")]
    Replica(VmId),
    /// The cluster has changed since the deployment was accepted.
    #[error("{0}")]
    Refused(Box<Rejection>),
}

/// The change of one VM in a deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Step {
    /// The generation that a revert or rollback returns to. `None` for a new VM, which a revert stops.
    pub before: Option<GenerationNumber>,
    pub after: GenerationNumber,
    pub phase: StepPhase,
    /// Whether the VM is returning to `before`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reverts: bool,
    /// Whether the VM has been deleted since. A new VM with its name has other generations.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// Whether the guest and its checks stay the same. This and the following are set only from state machine version 12.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_settings_only: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renamed: Option<Renamed>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub released: Option<Box<Released>>,
}

/// The kept protection that a step's success has ended. No generation has it, so a rollback finds it here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Released {
    pub guards: Vec<Guard>,
    pub protection: Protection,
}

/// The name and the generation that a VM had before a step renamed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Renamed {
    pub from: VmId,
    pub generation: GenerationNumber,
}

/// How far a VM has got in a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepPhase {
    /// It is not the VM's turn yet.
    Waiting,
    /// The generation is the VM's target, but is not healthy yet. `stuck` is set once it has waited long for a host or
    /// for its closure, and `at` is then the time at which that was noticed.
    Started {
        at: UnixMillis,
        stuck: bool,
    },
    /// The VM is healthy in this placement, but not yet for `update.minHealthyMs`.
    Healthy {
        since: UnixMillis,
        epoch: Epoch,
    },
    Done,
    Failed,
    /// The VM was not updated, because the deployment failed first.
    Skipped,
    /// A later deployment or rollback has taken the VM over.
    Superseded,
}

impl Step {
    /// Whether the VM existed before the step, under any name.
    pub const fn is_update(&self) -> bool {
        self.before.is_some() || self.renamed.is_some()
    }

    /// The generation that the VM had before the step, under any name.
    pub(crate) fn earlier_generation(&self) -> Option<GenerationNumber> {
        self.before.or(self.renamed.as_ref().map(|renamed| renamed.generation))
    }

    /// The generation that the step leads to. `None` if it stops a new VM.
    pub fn goal(&self) -> Option<GenerationNumber> {
        if self.reverts { self.before } else { Some(self.after) }
    }

    /// Whether the deployment has nothing more to do for this VM.
    pub fn is_finished(&self) -> bool {
        !matches!(self.phase, StepPhase::Waiting | StepPhase::Started { .. } | StepPhase::Healthy { .. })
    }
}

impl Deployment {
    pub fn flake(&self) -> FlakeIdentity<'_> {
        FlakeIdentity { source: &self.source, named: self.named.as_ref() }
    }

    pub fn is_open(&self) -> bool {
        self.end.is_none()
    }

    /// The VMs that the deployment adds, changes or removes.
    pub fn vms(&self) -> impl Iterator<Item = &VmId> {
        self.steps.keys().chain(&self.removed).chain(&self.kept)
    }
}
