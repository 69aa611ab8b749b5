//! Replicas and rolling updates.
//!
//! A flake writes these settings inside a VM's spec, as `replicas` and keys of `update`. They are not part of
//! the [spec](crate::Definition::spec): hosts never receive them, and changing them restarts nothing.

mod validate;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Protection, Routes};
use crate::VmId;

/// The largest number of replicas in a group.
pub const REPLICAS_MAX: u32 = 1000;

/// How many replicas of a VM run, and how a deployment replaces them. The serde form is the stored one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Rollout {
    /// The number of replicas. `None` is a single VM that has the attribute's own name.
    pub replicas: Option<u32>,
    /// How many replicas may be unavailable at once.
    pub max_parallel: u32,
    /// How many replicas are updated before all others.
    pub canary: u32,
    /// Whether the other replicas follow healthy canaries without approval.
    pub promote: Promote,
    /// The value as written. See [`Rollout::min_healthy`].
    pub min_healthy_ms: Option<u64>,
    /// The VMs, groups and tasks of the same tenant that are deployed first.
    pub after: Vec<VmId>,
    /// Whether a VM stops before or after its replacement has started.
    #[serde(skip_serializing_if = "UpdateStrategy::is_default")]
    pub strategy: UpdateStrategy,
    /// The settings for backups and the rollback of data.
    #[serde(skip_serializing_if = "Protection::is_default")]
    pub protection: Protection,
    /// The domains and other settings of the ports.
    #[serde(skip_serializing_if = "Routes::is_empty")]
    pub routes: Routes,
}

impl Default for Rollout {
    fn default() -> Self {
        Self {
            replicas: None,
            max_parallel: 1,
            canary: 0,
            promote: Promote::Auto,
            min_healthy_ms: None,
            after: Vec::new(),
            strategy: UpdateStrategy::Restart,
            protection: Protection::default(),
            routes: Routes::new(),
        }
    }
}

impl Rollout {
    /// How long an updated VM must stay healthy before the rollout continues, in milliseconds.
    pub fn min_healthy(&self) -> u64 {
        self.min_healthy_ms.unwrap_or(if self.replicas.is_some() { 10_000 } else { 0 })
    }

    /// Whether the flake uses none of these settings for the VM.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// How a running VM is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum UpdateStrategy {
    /// The VM stops, and then starts again.
    #[default]
    Restart,
    /// A second instance boots first, and takes over the traffic when it is healthy.
    Surge,
}

impl UpdateStrategy {
    /// Whether this is `restart`.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// When the remaining replicas follow the canaries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Promote {
    /// As soon as the canaries have stayed healthy for `minHealthyMs`.
    #[default]
    Auto,
    /// After `blixard deployment promote`.
    Manual,
}

/// What a deployment reverts when one of its VMs fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnFailure {
    /// Only the failed VM or group.
    #[default]
    RevertVm,
    /// Every service that the deployment has updated.
    RevertAll,
}

impl OnFailure {
    /// Whether this is `revert-vm`.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
