//! The time of this server's last backup, and whether it has refused one since. Both survive a restart.

use std::path::{Path, PathBuf};

use blixard_core::model::Identity;
use blixard_core::time::UnixMillis;
use serde::{Deserialize, Serialize};

use crate::file;

const VERSION: u32 = 1;

#[derive(Debug, Clone)]
pub(crate) struct LastBackup(PathBuf);

#[derive(Serialize, Deserialize)]
struct OnDisk {
    version: u32,
    of: Option<Identity>,
    created: UnixMillis,
}

impl LastBackup {
    pub(crate) fn below(data_dir: &Path) -> Self {
        Self(data_dir.join("last-backup.json"))
    }

    /// A failure is only logged, because a full disk must not prevent a backup.
    pub(super) fn record(&self, of: Option<Identity>, created: UnixMillis) {
        drop(std::fs::remove_file(self.refusal()));
        if let Err(error) = file::write(&self.0, &OnDisk { version: VERSION, of, created }) {
            tracing::warn!(%error, file = %self.0.display(), "cannot record the time of the backup");
        }
    }

    fn refusal(&self) -> PathBuf {
        self.0.with_extension("refused")
    }

    /// Notes that a backup was not made, because it would not have been encrypted.
    pub(super) fn record_refusal(&self) {
        if let Err(error) = std::fs::write(self.refusal(), "") {
            tracing::warn!(%error, "cannot record that a backup was refused");
        }
    }

    pub(crate) fn is_refused(&self) -> bool {
        self.refusal().exists()
    }

    /// A backup from before this node joined its cluster, or from before a recovery, does not count.
    pub(crate) fn read(&self, of: Option<Identity>) -> Option<UnixMillis> {
        let stored: OnDisk = file::read(&self.0, VERSION).ok()??;
        (stored.of == of).then_some(stored.created)
    }
}

#[cfg(test)]
mod tests {
    use blixard_model::{ClusterId, Incarnation};

    use super::*;

    #[test]
    fn refusal_lasts_until_the_next_backup() {
        let data_dir = tempfile::tempdir().unwrap();
        let last = LastBackup::below(data_dir.path());
        last.record_refusal();
        assert!(last.is_refused());
        last.record(None, UnixMillis(7));
        assert!(!last.is_refused());
    }

    #[test]
    fn backup_time_is_kept_for_its_own_cluster() {
        let data_dir = tempfile::tempdir().unwrap();
        let open = || LastBackup::below(data_dir.path());
        let cluster = |id| Some(Identity { cluster: ClusterId([id; 16]), incarnation: Incarnation(1) });
        assert_eq!(open().read(cluster(1)), None);
        open().record(cluster(1), UnixMillis(7));
        assert_eq!((open().read(cluster(1)), open().read(cluster(2))), (Some(UnixMillis(7)), None));
    }
}
