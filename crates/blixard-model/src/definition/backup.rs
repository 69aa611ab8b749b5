//! The key `backup`.

use crate::spec::{Keep, Schedule, input};
use blixard_types::RepositoryName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::is_default;

/// The backups of a VM's local volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Backup {
    /// The name of one of the tenant's repositories in `blixard.cluster.backupRepositories`.
    pub to: RepositoryName,
    /// When a backup is made. With `null`, only `blixard backup create` makes one.
    #[serde(default = "input::nightly")]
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
            schedule: input::nightly(),
            keep: Keep::default(),
            start_empty: false,
            omit_shares: Vec::new(),
            verify: None,
        }
    }
}
