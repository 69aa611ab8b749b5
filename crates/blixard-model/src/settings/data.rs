//! The keys that tell the cluster which data belongs to a VM: `renamedFrom`, `mountPoint`, `disposable` and `startEmpty`.
//! `autostart`, `backup.verify` and the [`HttpRoutes`] are stored with them.
//!
//! Like the [rollout settings](super::Rollout), a flake writes them inside a VM's spec, but hosts never receive them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::HttpRoutes;
use crate::definition::Schedule;
use crate::{VmId, VolumeName};

/// What a flake says about a VM's data. The serde form is the stored one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct DataSettings {
    /// The former name of the VM or group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renamed_from: Option<VmId>,
    /// The former name of each volume that has one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub renamed_volumes: BTreeMap<VolumeName, VolumeName>,
    /// Where the guest mounts its local and RBD volumes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub mount_points: BTreeMap<VolumeName, String>,
    /// Whether the VM may start empty although another cluster has backups of it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub starts_empty: bool,
    /// When the newest backup is verified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verify: Option<Schedule>,
    /// The host directories of the shares whose files need not be kept.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub disposable: BTreeSet<String>,
    /// Whether the VM has a writable share and `onPartition = "auto"`, which its spec may store as `stop`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_auto_partition: bool,
    /// How the ingress handles the requests for the ports.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub http: HttpRoutes,
    /// Whether a new VM waits for `blixard vm start`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub starts_stopped: bool,
}

impl DataSettings {
    /// Whether the flake uses none of these settings for the VM.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
