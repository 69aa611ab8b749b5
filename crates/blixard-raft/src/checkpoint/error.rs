//! Errors of stored checkpoints and received snapshots.

use std::io;
use std::path::PathBuf;

use super::VERSION;
use crate::database::DatabaseError;

/// Why a checkpoint cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// The checkpoint directory cannot be created, listed or synced.
    #[error("cannot use the checkpoint directory {}", path.display())]
    Directory { path: PathBuf, source: io::Error },
    #[error("cannot write the checkpoint {}", path.display())]
    Write { path: PathBuf, source: io::Error },
    /// Writing the checkpoint would leave too little space for the log.
    #[error("the checkpoint {} needs {needed} bytes, but only {free} bytes are free", path.display())]
    DiskFull { path: PathBuf, needed: u64, free: u64 },
    #[error("cannot read the checkpoint {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The checkpoint's database is corrupt or inaccessible.
    #[error("cannot use the checkpoint {}", path.display())]
    Database { path: PathBuf, source: DatabaseError },
    #[error("the file {} is not a checkpoint", path.display())]
    Foreign { path: PathBuf },
    #[error("the checkpoint {} has format version {found}, this program reads {VERSION}", path.display())]
    Version { path: PathBuf, found: u8 },
    /// The checkpoint file's length does not match its header.
    #[error("the checkpoint {} is incomplete: it has {found} bytes instead of {expected}", path.display())]
    Torn { path: PathBuf, expected: u64, found: u64 },
    #[error("the checkpoint {} does not match its checksum", path.display())]
    Checksum { path: PathBuf },
    /// The checkpoint's checksum matches, but its header cannot be parsed.
    #[error("cannot parse the header of the checkpoint {}", path.display())]
    Header { path: PathBuf, source: serde_json::Error },
}

impl CheckpointError {
    /// Whether the only problem is a lack of disk space.
    pub(crate) fn is_disk_full(&self) -> bool {
        match self {
            Self::DiskFull { .. } => true,
            Self::Write { source, .. } | Self::Database { source: DatabaseError::Disk(source), .. } => {
                matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            }
            _ => false,
        }
    }

    /// Whether the file is missing, for example because a newer checkpoint replaced it.
    pub(super) fn is_gone(&self) -> bool {
        matches!(self, Self::Database { source: DatabaseError::Disk(source), .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Whether a newer release of Blixard wrote the checkpoint. A header that cannot be parsed counts as newer, because
    /// its checksum has already matched.
    pub(crate) const fn is_newer(&self) -> bool {
        matches!(*self, Self::Version { found, .. } if found > VERSION) || matches!(self, Self::Header { .. })
    }

    pub(crate) fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Foreign { .. }
                | Self::Torn { .. }
                | Self::Checksum { .. }
                | Self::Database { source: DatabaseError::Damaged(_), .. }
        )
    }
}
