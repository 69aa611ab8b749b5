//! Runs redb on a [`DiskFile`], for the log and for checkpoints.
//!
//! Every page is verified when a database is opened. This module also decides which redb errors mean corruption.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use redb::{BackendError, Builder, Database, ReadOnlyDatabase, StorageBackend};

use crate::disk::DiskFile;

/// Size of redb's page cache in bytes. The cache only needs to hold inner tree pages, because the newest entries and
/// the state are in memory anyway.
const CACHE_BYTES: usize = 4 << 20;

/// Why a database cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    #[error(transparent)]
    Disk(#[from] io::Error),
    #[error("the database is damaged: {0}")]
    Damaged(String),
    /// A newer release of Blixard wrote the database file.
    #[error("the database has format version {found}, this program reads {supported}")]
    Newer { found: u8, supported: u8 },
    /// The database's format is too old, or an earlier operation on it failed.
    #[error("{0}")]
    Unusable(String),
}

impl DatabaseError {
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged(_))
    }

    fn of(error: redb::Error) -> Self {
        use io::ErrorKind::{InvalidData, UnexpectedEof};
        match error {
            redb::Error::Io(error) if matches!(error.kind(), InvalidData | UnexpectedEof) => {
                Self::Damaged(error.to_string())
            }
            redb::Error::Io(error) => Self::Disk(error),
            redb::Error::Corrupted(what) => Self::Damaged(what),
            redb::Error::RepairAborted => Self::Damaged("the file was not written completely".to_owned()),
            other => Self::Unusable(other.to_string()),
        }
    }
}

/// Runs a redb operation and catches its panics, which a page that changed after verification can cause.
pub(crate) fn guarded<T>(work: impl FnOnce() -> Result<T, redb::Error>) -> Result<T, DatabaseError> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(outcome) => outcome.map_err(DatabaseError::of),
        Err(_) => Err(DatabaseError::Damaged("redb panicked".to_owned())),
    }
}

/// Opens a database at its last complete commit, or creates one in an empty file.
pub(crate) fn open(file: Box<dyn DiskFile>) -> Result<Database, redb::Error> {
    Ok(builder().create_with_backend(Backend(file))?)
}

/// Opens a cleanly closed database without writing to it.
pub(crate) fn open_to_read(file: Box<dyn DiskFile>) -> Result<ReadOnlyDatabase, redb::Error> {
    Ok(builder().open_read_only_with_backend(Backend(file))?)
}

fn builder() -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
    builder
}

#[derive(Debug)]
struct Backend(Box<dyn DiskFile>);

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.size()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read(offset, out)?)
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        Ok(self.0.set_size(length)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync()?)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write(offset, bytes)?)
    }
}
