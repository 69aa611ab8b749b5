//! What the cluster records about backups. The list of backups is in their repository.

use std::collections::BTreeMap;

use blixard_model::settings::Protection;
use blixard_model::{RepositoryName, VmId};
use serde::{Deserialize, Serialize};

use super::{Identities, LocalBackup, Medium};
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
