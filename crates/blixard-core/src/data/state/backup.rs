//! What the cluster records about backups. The list of backups is in their repository.
//!
//! The records also decide whether a VM's last backup would survive the loss of its volumes, and whether a restore could
//! reach it.

use std::collections::BTreeMap;

use blixard_model::settings::Protection;
use blixard_model::{NodeId, RepositoryName, VmId};
use serde::{Deserialize, Serialize};

use super::Identities;
use crate::model::{ClusterState, Node, Presence};
use crate::time::UnixMillis;

/// A VM's settings for its data, from its latest deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Protected {
    pub settings: Protection,
    pub backups: BackupStatus,
}

/// The results of the backups to one repository.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BackupStatus {
    /// When the repository or the schedule was set. Earlier due times do not count.
    pub since: UnixMillis,
    /// The time of the data in the newest backup.
    pub last: Option<UnixMillis>,
    /// The latest failure, unless a backup has succeeded since.
    pub failure: Option<BackupFailure>,
    /// Why the cluster's own backup could not remove the expired ones. This and the following are recorded from
    /// state machine version 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verification: Option<Attempt>,
    /// The backups on which the VM was most recently healthy, oldest first: the beginning of each ID, and the time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub verified: Vec<(String, UnixMillis)>,
    /// Set if only one host has the newest backup. Recorded from state machine version 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local: Option<LocalBackup>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BackupFailure {
    pub at: UnixMillis,
    pub reason: String,
}

/// The latest run of a scheduled job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attempt {
    pub at: UnixMillis,
    pub error: Option<String>,
}

/// The retention and the checks of one repository. Recorded from state machine version 11.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Upkeep {
    pub retention: Option<Attempt>,
    /// Retention has covered the backups up to this time.
    pub retained: UnixMillis,
    pub check: Option<Attempt>,
    /// The number of checks that have passed. It selects the part that the next one reads.
    pub checks: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpkeepTask {
    Retention,
    Check,
}

/// One backup in a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct StoredBackup {
    pub repository: RepositoryName,
    /// The ID of restic's snapshot, in hexadecimal digits.
    pub id: String,
    /// The time of its data.
    pub taken: UnixMillis,
    /// The VM of which it was made.
    pub vm: VmId,
    /// Set only from state machine version 11.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub identities: Identities,
}

impl StoredBackup {
    /// Whether the text is a whole ID, or a prefix that is as long as the short IDs of restic.
    pub fn is_id(text: &str) -> bool {
        (8..=64).contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    }
}

/// The result of an upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Uploaded {
    pub id: String,
    /// How much the repository has grown.
    pub added_bytes: u64,
    /// Set if only this host has the repository, and only from state machine version 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub medium: Option<Medium>,
}

/// Where a repository is that only one host has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Medium {
    /// On the file system or the pool of a volume of the VM.
    VolumeDisk,
    HostDisk,
}

/// The host that has a VM's last backup in a directory of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalBackup {
    pub node: NodeId,
    pub medium: Medium,
}

/// Why a backup is no protection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unprotected {
    #[error(
        "the backups are on the same disk as the volumes, on {0}; declare a repository on another disk or machine"
    )]
    SameDisk(String),
    #[error("the backups are only on {0}, which is lost")]
    LostHost(String),
    #[error(
        "the backups are only on {0}, which the VM has left; copy the repository, or declare one that all hosts reach"
    )]
    FormerHost(String),
}

/// What a hint can say about a VM's last backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LastBackup {
    #[default]
    Unknown,
    AgeMs(u64),
    /// No restore can reach it, because only the host of this name has it.
    OnlyOn(String),
    /// Only a restore on the host of this name reaches it.
    LeftOn(String),
}

impl LastBackup {
    pub fn is_unknown(&self) -> bool {
        *self == Self::Unknown
    }
}

impl ClusterState {
    pub fn local_backup(&self, vm: &VmId) -> Option<LocalBackup> {
        self.data.protected.get(vm)?.backups.local
    }

    pub fn unprotected(&self, vm: &VmId) -> Option<Unprotected> {
        let LocalBackup { node, medium } = self.local_backup(vm)?;
        let name = self.name_of_former(node);
        let is_lost = |host: &Node| host.presence != Presence::Present || self.is_cut_off(host);
        if self.nodes.get(&node).is_none_or(is_lost) {
            Some(Unprotected::LostHost(name))
        } else if self.volumes_of(vm).any(|(_, volume)| volume.stored_on().is_some_and(|host| host != node)) {
            Some(Unprotected::FormerHost(name))
        } else {
            (medium == Medium::VolumeDisk).then_some(Unprotected::SameDisk(name))
        }
    }

    /// Whether the VM has a backup that counts as a second copy of its data.
    pub fn is_backed_up(&self, vm: &VmId) -> bool {
        self.data.protected.get(vm).is_some_and(|protected| protected.backups.last.is_some())
            && self.unprotected(vm).is_none()
    }

    pub fn last_backup(&self, vm: &VmId, now: UnixMillis) -> LastBackup {
        match self.unprotected(vm) {
            Some(Unprotected::LostHost(host)) => LastBackup::OnlyOn(host),
            Some(Unprotected::FormerHost(host)) => LastBackup::LeftOn(host),
            Some(Unprotected::SameDisk(_)) | None => {
                self.backup_age_ms(vm, now).map_or_default(LastBackup::AgeMs)
            }
        }
    }

    fn name_of_former(&self, node: NodeId) -> String {
        let removed = self.registry.removed.iter().find(|removed| removed.node == node);
        removed.map_or_else(|| self.name_of(node), |removed| removed.name.to_string())
    }
}
