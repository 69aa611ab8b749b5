//! Why a deployment with replicas or an order, or a command for a deployment, is rejected.

use blixard_model::settings::REPLICAS_MAX;
use blixard_model::text::count;
use blixard_model::{GenerationNumber, VmId};
use serde::{Deserialize, Serialize};

use crate::model::rejection::AccessRejection;

/// Why the state machine rejects a rollout or a rollback.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "rollout")]
pub enum RolloutRejection {
    #[error("replicas, rolling updates and rollbacks need state machine version 9")]
    Unsupported,
    #[error("`update.after` has a cycle: {}", cycle_text(.cycle))]
    Cycle { cycle: Vec<VmId> },
    #[error("VM {vm}: `update.after` names {after}, which is neither in this deployment nor in the cluster")]
    UnknownPrerequisite { vm: VmId, after: VmId },
    #[error("VM {vm}: `update.after` names {after}, which is a replica")]
    ReplicaAsPrerequisite { vm: VmId, after: VmId },
    #[error("VM {vm}: `update.after` names {after}, which has a schedule, so a deployment does not run it")]
    ScheduledPrerequisite { vm: VmId, after: VmId },
    #[error(
        "adding or removing `replicas` replaces VM {vm} with a VM of another name, but it has a local volume"
    )]
    RenamesVolume { vm: VmId },
    #[error("stopping VM {vm} would leave too few replicas of its group available")]
    Budget { vm: VmId },
    #[error("deployment {number} does not exist, or is no longer kept")]
    Unknown { number: u64 },
    #[error("deployment {number} has already ended")]
    Ended { number: u64 },
    #[error("deployment {number} is paused")]
    Paused { number: u64 },
    #[error("deployment {number} has no healthy canary that waits for promotion")]
    NoCanary { number: u64 },
    #[error("deployment {number} has not succeeded, so the VMs cannot return to it")]
    NotSucceeded { number: u64 },
    #[error("VM {vm} was rolled back by deployment {number} after this deployment began")]
    RolledBackMeanwhile { vm: VmId, number: u64 },
    #[error("deployment {number} has changed the flake's history since the preview; nothing was rolled back")]
    ChangedSincePreview { number: u64 },
    #[error("deployment {number} is already rolling VM {vm} back")]
    RollingBack { vm: VmId, number: u64 },
    #[error("there is no deployment to undo")]
    NoDeployment,
    #[error(
        "undoing deployment {number} would change nothing: it was reverted, or changed no existing service"
    )]
    NothingToUndo { number: u64 },
    #[error("the VMs are already as deployment {number} left them")]
    AlreadyThere { number: u64 },
    #[error("VM {vm} has no earlier generation that was healthy")]
    NoEarlierGeneration { vm: VmId },
    #[error("VM {vm} has no generation {generation}; it never existed, or is no longer kept")]
    UnknownGeneration { vm: VmId, generation: GenerationNumber },
    #[error("VM {vm} is already at generation {generation}")]
    AlreadyAt { vm: VmId, generation: GenerationNumber },
    #[error("deployment {number} changed secrets, and belongs to no flake")]
    OfSecrets { number: u64 },
    #[error("no host has room for a second instance of VM {vm}, which needs {memory_mib} MiB and {}", count(*.vcpus, "vCPU"))]
    SurgeCapacity { vm: VmId, memory_mib: u64, vcpus: u64 },
    #[error("cannot start a second instance of VM {vm}: {cause}")]
    SurgeQuota { vm: VmId, cause: Box<AccessRejection> },
    #[error("the name {vm} is needed for the second instance of VM {owner}")]
    SurgeName { vm: VmId, owner: VmId },
    #[error("VM {vm} is not a group of replicas")]
    NotAGroup { vm: VmId, group: Option<VmId> },
    #[error(
        "cannot scale {group} to {count}: a group has at most {REPLICAS_MAX} replicas, with names of at most 63 bytes"
    )]
    ReplicaCount { group: VmId, count: u32 },
    #[error("VM {vm} has the name of a new replica")]
    ReplicaNameTaken { vm: VmId },
    #[error("cannot scale {group} while deployment {number} updates it")]
    ScalesDuringRollout { group: VmId, number: u64 },
    #[error("deployment {number} is still renaming VM {vm}")]
    RenameInProgress { vm: VmId, number: u64 },
    #[error(
        "`{key}` of VM {vm} names {target}, which this deployment renames, removes or makes unusable for that"
    )]
    Dangling { vm: VmId, key: String, target: Box<VmId> },
}

/// Maximum number of names that the message of a cycle shows.
const CYCLE_SHOWN: usize = 10;

fn cycle_text(cycle: &[VmId]) -> String {
    let names = cycle.iter().take(CYCLE_SHOWN).map(ToString::to_string);
    let more = (cycle.len() > CYCLE_SHOWN).then(|| "…".to_owned());
    names.chain(more).collect::<Vec<_>>().join(" after ")
}
