//! What can be wrong with a checkpoint, kept or on its way.

use std::io;
use std::path::PathBuf;

use super::VERSION;
use crate::database::DatabaseError;

/// Why a checkpoint cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// The directory cannot be made, listed or synced.
    #[error("cannot use the checkpoint directory {}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// What went wrong.
        #[source]
        source: io::Error,
    },
    /// The file cannot be written.
    #[error("cannot write the checkpoint {}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// What went wrong.
        #[source]
        source: io::Error,
    },
    /// There is too little room for it beside the log.
    #[error("the checkpoint {} needs {needed} bytes, and {free} are free", path.display())]
    DiskFull {
        /// The file.
        path: PathBuf,
        /// Bytes that have to be free.
        needed: u64,
        /// Bytes that are.
        free: u64,
    },
    /// The file cannot be read.
    #[error("cannot read the checkpoint {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// What went wrong.
        #[source]
        source: io::Error,
    },
    /// Its database is damaged, or cannot be read or written.
    #[error("cannot use the checkpoint {}", path.display())]
    Database {
        /// The file.
        path: PathBuf,
        /// What went wrong.
        #[source]
        source: DatabaseError,
    },
    /// The file is not a checkpoint.
    #[error("{} is not a checkpoint", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
    },
    /// Another program wrote it.
    #[error("the checkpoint {} has format version {found}, this program reads {VERSION}", path.display())]
    Version {
        /// The file.
        path: PathBuf,
        /// The version found.
        found: u8,
    },
    /// The file is shorter or longer than it says.
    #[error("the checkpoint {} is torn: {found} bytes instead of {expected}", path.display())]
    Torn {
        /// The file.
        path: PathBuf,
        /// Bytes it should have.
        expected: u64,
        /// Bytes it has.
        found: u64,
    },
    /// The bytes changed.
    #[error("the checkpoint {} does not match its checksum", path.display())]
    Checksum {
        /// The file.
        path: PathBuf,
    },
    /// What it says of itself cannot be read, though its checksum is right.
    #[error("the header of the checkpoint {} cannot be read", path.display())]
    Header {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        source: serde_json::Error,
    },
}

impl CheckpointError {
    /// Whether all is well but for a disk that is full, or almost.
    pub(crate) fn is_disk_full(&self) -> bool {
        match self {
            Self::DiskFull { .. } => true,
            Self::Write { source, .. } | Self::Database { source: DatabaseError::Disk(source), .. } => {
                matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            }
            _ => false,
        }
    }

    /// Whether the file is not there, as when a newer one has replaced it.
    pub(super) fn is_gone(&self) -> bool {
        matches!(self, Self::Database { source: DatabaseError::Disk(source), .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Whether a newer release wrote the checkpoint. The header is parsed after its checksum has matched.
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
