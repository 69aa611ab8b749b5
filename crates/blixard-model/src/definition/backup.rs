//! The key `backup`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Definition, Hypervisor, Schedule, VmKind, is_default};
use crate::RepositoryName;
use crate::settings::{Keep, nightly};

/// The backups of a VM's local volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Backup {
    /// The name of one of the tenant's repositories in `blixard.cluster.backupRepositories`.
    pub to: RepositoryName,
    /// When a backup is made. With `null`, only `blixard backup create` makes one.
    #[serde(default = "nightly")]
    pub schedule: Option<Schedule>,
    /// Which backups are kept. Without any number, all of them are.
    #[serde(default)]
    pub keep: Keep,
    /// Lets a new VM start with empty volumes although another cluster has backups of it in the repository.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = false))]
    pub start_empty: bool,
    /// The tags of the writable shares that the backups may lack, because something else backs them up. Any other
    /// writable share must be marked as `state` or as `disposable`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = []))]
    pub omit_shares: Vec<String>,
    /// When the newest backup is restored and booted in isolation, as by `blixard backup verify`. By default, never.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("default" = null))]
    pub verify: Option<Schedule>,
}

impl Backup {
    /// What `backup.to` alone declares.
    pub fn to(repository: RepositoryName) -> Self {
        Self {
            to: repository,
            schedule: nightly(),
            keep: Keep::default(),
            start_empty: false,
            omit_shares: Vec::new(),
            verify: None,
        }
    }
}

impl Definition {
    /// Whether the VM's volumes can be copied without a user who stops it.
    pub fn allows_scheduled_backups(&self) -> bool {
        let can_pause = matches!(self.hypervisor, Hypervisor::CloudHypervisor | Hypervisor::Firecracker);
        self.kind != VmKind::Service || self.copies_while_running() || can_pause
    }
}
