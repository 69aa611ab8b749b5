//! The commands for rollouts and rollbacks. They need state machine version 9.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::definition::CheckOptions;
use blixard_model::settings::{DataSettings, OnFailure, Protection, Rollout, Routes};
use blixard_model::{GenerationNumber, GuardedPorts, Settings, VmId, VolumeId};
use serde::{Deserialize, Serialize};

use crate::time::UnixMillis;

/// How a deployment is rolled out.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct DeployRollout {
    /// The settings that differ from the default, by the name of the flake's attribute. For a group, the deployment
    /// has one definition for each replica.
    pub settings: BTreeMap<VmId, Rollout>,
    pub on_failure: OnFailure,
    /// The Git revision of the flake, for the record. Servers before version 9 ignore it.
    pub commit: Option<String>,
    /// The settings for backups and the rollback of data, by the same names. Needs state machine version 10.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub protection: BTreeMap<VmId, Protection>,
    /// The domains and other settings of the ports, by the same names. Needs state machine version 10.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub routes: BTreeMap<VmId, Routes>,
    /// The attempt of a repository that the deployment belongs to. Needs state machine version 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gitops: Option<crate::model::command::GitopsRound>,
    #[serde(skip_serializing_if = "DeployData::is_empty")]
    pub data: Box<DeployData>,
    /// By the name of the flake's attribute. Needs state machine version 12.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub guarded_paths: BTreeMap<VmId, GuardedPorts>,
    /// By the same names. Needs state machine version 12.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub check_options: BTreeMap<VmId, CheckOptions>,
}

impl DeployRollout {
    /// The settings that the generations of a VM or group get.
    pub fn settings_of(&self, workload: &VmId) -> Settings {
        Settings {
            rollout: Rollout {
                replicas: None,
                protection: self.protection.get(workload).cloned().unwrap_or_default(),
                routes: self.routes.get(workload).cloned().unwrap_or_default(),
                ..self.settings.get(workload).cloned().unwrap_or_default()
            },
            data: self.data.settings.get(workload).cloned().unwrap_or_default(),
            guarded_paths: self.guarded_paths.get(workload).cloned().unwrap_or_default(),
            check_options: self.check_options.get(workload).cloned().unwrap_or_default(),
        }
    }
}

/// What a deployment does with data, and with the VMs that its flake no longer defines. Needs state machine version 11.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct DeployData {
    /// Those that differ from the default, by the name of the flake's attribute.
    pub settings: BTreeMap<VmId, DataSettings>,
    /// The old name of each VM that is renamed now.
    pub renames: BTreeMap<VmId, VmId>,
    pub pruned: BTreeSet<VmId>,
    /// The new VMs of which only another cluster has backups, with the time of the newest.
    pub foreign_backups: BTreeMap<VmId, UnixMillis>,
    /// The volumes that become unused, each with one that starts empty.
    pub displaced: BTreeMap<VolumeId, VolumeId>,
    pub notes: Vec<Note>,
}

impl DeployData {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A consequence of a deployment for one VM's data. The builder words it, so the text may differ between releases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Note {
    pub vm: VmId,
    pub text: String,
    pub is_warning: bool,
}

impl Note {
    pub(crate) fn warning(vm: &VmId, text: String) -> Self {
        Self { vm: vm.clone(), text, is_warning: true }
    }
}

impl std::fmt::Display for Note {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}{}: {}", if self.is_warning { "warning: " } else { "" }, self.vm, self.text)
    }
}

/// A command that advances, controls or undoes a deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum RolloutCommand {
    /// Takes the steps that [`super::frozen::plan`] finds due at the command's time. The leader proposes it.
    Advance,
    /// It is rejected once the deployment has ended.
    Control { deployment: u64, control: Control },
    /// Returns a flake's VMs to the generations that they had after deployment `to`. Without `to`, undoes the latest
    /// deployment that the caller may change. The outcome is `Deployed`.
    Rollback { to: Option<u64> },
    /// Like `Rollback`, for the flake of the deployment `of`. It is rejected unless it does what a preview has `shown`.
    Undo { of: u64, to: Option<u64>, shown: Option<ShownRollback> },
    /// Returns a VM or a group to a generation, by default the previous one that was healthy. The outcome is
    /// `Deployed`.
    RollbackVm { vm: VmId, generation: Option<GenerationNumber> },
    /// Sets the number of a group's replicas until its next deployment. The outcome is `Deployed`. Needs state machine
    /// version 10.
    Scale { group: VmId, replicas: u32 },
    /// Stops VMs that are to be pruned, because `successor` has no host beside them. Needs state machine version 11.
    MakeRoom { vms: Vec<VmId>, successor: VmId },
}

/// The part of a flake's history that a preview of a rollback has covered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShownRollback {
    /// The first number that is undone.
    pub from: u64,
    /// The flake's newest record.
    pub newest: u64,
}

/// An operator's request for a deployment in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Control {
    /// Approves the canaries.
    Promote,
    Pause,
    Resume,
    /// Returns the updated VMs to their previous generations. A second abort ends that revert.
    Abort,
}
