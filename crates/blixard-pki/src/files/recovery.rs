//! The files that keep a recovered cluster to one history. They are replaced together with the keys.
//!
//! ```text
//! recoveries   the notices of the cluster's recoveries, one per line
//! replaced     the notice of a recovery that has replaced this server
//! admission    the index of the log entry that admitted this node
//! ```

use std::fs;

use blixard_model::{Incarnation, NodeName};

use super::{FileError, KeyFiles, unless_missing};
use crate::recovery::RecoveryNotice;

const RECOVERIES: &str = "recoveries";
const REPLACED: &str = "replaced";
const ADMISSION: &str = "admission";

impl KeyFiles {
    /// Records that this server has recovered the cluster. Without the CA key, it can make no notice.
    pub fn record_recovery(&self, incarnation: Incarnation, survivor: NodeName) -> Result<(), FileError> {
        for path in [ADMISSION, REPLACED].map(|name| self.path(name)) {
            unless_missing(fs::remove_file(&path), "remove", &path)?;
        }
        let Some(authority) = self.authority()? else { return Ok(()) };
        let mut notices = self.recoveries()?;
        notices.push(RecoveryNotice::new(&authority, incarnation, survivor));
        self.save_recoveries(&notices)
    }

    pub fn save_recoveries(&self, notices: &[RecoveryNotice]) -> Result<(), FileError> {
        if notices.is_empty() {
            return Ok(());
        }
        self.write(RECOVERIES, &notices.iter().map(RecoveryNotice::to_line).collect::<String>())
    }

    pub fn recoveries(&self) -> Result<Vec<RecoveryNotice>, FileError> {
        self.notices(RECOVERIES)
    }

    pub fn replacement(&self) -> Result<Option<RecoveryNotice>, FileError> {
        Ok(self.notices(REPLACED)?.pop())
    }

    pub fn save_replacement(&self, notice: &RecoveryNotice) -> Result<(), FileError> {
        self.write(REPLACED, &notice.to_line())
    }

    fn notices(&self, name: &str) -> Result<Vec<RecoveryNotice>, FileError> {
        let text = self.read(name)?.unwrap_or_default();
        let notices: Option<_> = text.lines().map(RecoveryNotice::from_line).collect();
        notices.ok_or_else(|| FileError::Damaged(self.path(name)))
    }

    /// 0 for a node that has founded or recovered its cluster, or that an earlier release has admitted.
    pub fn admission(&self) -> Result<u64, FileError> {
        let Some(text) = self.read(ADMISSION)? else { return Ok(0) };
        text.parse().map_err(|_| FileError::Damaged(self.path(ADMISSION)))
    }

    pub fn save_admission(&self, index: u64) -> Result<(), FileError> {
        self.write(ADMISSION, &index.to_string())
    }
}
