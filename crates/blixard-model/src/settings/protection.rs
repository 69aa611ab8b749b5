//! Backups and the rollback of data.
//!
//! A flake writes these settings inside a VM's spec, as `backup` and `update.rollbackData`. Like the other
//! [rollout settings](super::Rollout), they are not part of the [spec](crate::Definition::spec), so changing them restarts nothing.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::RepositoryName;
use crate::definition::input::{range, rule_broken};
use crate::definition::{Definition, Schedule, SpecError, VmKind, VolumeKind};

const KEEP_MAX: u64 = 10_000;

/// How the data on a VM's local volumes is protected.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Protection {
    /// Where and when the volumes are backed up.
    pub backup: Option<Backup>,
    /// Whether a generation that never becomes healthy is reverted together with the volumes.
    pub rollback_data: bool,
    /// The same, but only for updates that restart the guest, and without keeping their snapshot. Set only from state
    /// machine version 13.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub auto_rollback_data: bool,
}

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
}

/// The default of `backup.schedule`.
#[expect(clippy::unnecessary_wraps, reason = "serde needs the type of the field")]
pub(crate) fn nightly() -> Option<Schedule> {
    Some(Schedule::nightly())
}

/// A retention policy. A backup is kept if any rule selects it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Keep {
    /// Keeps this many of the newest backups.
    #[schemars(range(max = 10_000))]
    pub last: u32,
    /// Keeps the newest backup of each of this many hours that have one.
    #[schemars(range(max = 10_000))]
    pub hourly: u32,
    /// Keeps the newest backup of each of this many days that have one.
    #[schemars(range(max = 10_000))]
    pub daily: u32,
    /// Keeps the newest backup of each of this many weeks that have one.
    #[schemars(range(max = 10_000))]
    pub weekly: u32,
    /// Keeps the newest backup of each of this many months that have one.
    #[schemars(range(max = 10_000))]
    pub monthly: u32,
    /// Keeps the newest backup of each of this many years that have one.
    #[schemars(range(max = 10_000))]
    pub yearly: u32,
}

impl Keep {
    /// The name and the number of each rule that is set. Without any, every backup is kept.
    pub fn rules(self) -> impl Iterator<Item = (&'static str, u32)> {
        let Self { last, hourly, daily, weekly, monthly, yearly } = self;
        let names = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];
        names.into_iter().zip([last, hourly, daily, weekly, monthly, yearly]).filter(|(_, count)| *count > 0)
    }
}

impl Protection {
    /// Whether the flake uses none of these settings for the VM.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a new generation is tried on data that can be reverted.
    pub const fn has_trials(&self) -> bool {
        self.rollback_data || self.auto_rollback_data
    }

    pub(super) fn validate(&self, spec: &Definition, has_replicas: bool) -> Result<(), SpecError> {
        const NEEDS_VOLUME: &str = "this needs a volume of the kind `local`, or a share with `state`";
        let has_volume = spec.volumes_of(VolumeKind::Local).next().is_some();
        if let Some(Backup { to, schedule, keep }) = &self.backup {
            if !has_volume && !spec.has_volume(VolumeKind::Rbd) {
                return rule_broken(
                    "backup.to".to_owned(),
                    to,
                    "this needs a volume of the kind `local` or `rbd`, or a share with `state`",
                );
            }
            for (name, count) in keep.rules() {
                range(&format!("backup.keep.{name}"), count.into(), 0..=KEEP_MAX)?;
            }
            if let Some(schedule) = schedule {
                schedule.check("backup.schedule")?;
                if !spec.allows_scheduled_backups() {
                    let rule = "only a guest of QEMU, cloud-hypervisor or Firecracker can be backed up while it runs; \
                                use one of them, or set `backup.schedule` to null";
                    return rule_broken("backup.schedule".to_owned(), &schedule.cron, rule);
                }
            }
        }
        let rule = match spec.kind {
            _ if !self.rollback_data => return Ok(()),
            _ if !has_volume => NEEDS_VOLUME,
            _ if has_replicas => "replicas cannot roll back their data, because their peers remember it",
            VmKind::Task => "a task has no health, and is never rolled back",
            VmKind::Service => return Ok(()),
        };
        rule_broken("update.rollbackData".to_owned(), &true, rule)
    }
}
