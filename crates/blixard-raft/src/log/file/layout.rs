//! The parts of a log's file, and making one so that a crash leaves nothing that looks like damage.
//!
//! ```text
//! header (4096) │ write-ahead ring │ redb
//! header: magic (7) │ version (1) │ sectors of the ring (4, big endian; 0 while the file is made) │ CRC-32 (4)
//! ```
//!
//! One file, so that no copy or loss can take one part without the other.

use std::io;
use std::sync::{Arc, OnceLock};

use crate::database::DatabaseError;
use crate::disk::DiskFile;
use crate::log::table::LogTable;
use crate::log::wal;

const MAGIC: [u8; 7] = *b"blxlog\0";
/// Also covers the file format of redb, here and in checkpoints: redb reports a newer format of its own as corruption.
const VERSION: u8 = 3;
const HEADER_BYTES: u64 = 4096;
const BEING_MADE: u32 = 0;

/// A file that was made to its end.
pub(super) struct Parts {
    pub(super) sectors: u32,
    pub(super) ring: Box<dyn DiskFile>,
    pub(super) table: LogTable,
}

/// Finds the parts, or makes them, with a ring of so many sectors.
pub(super) fn open(file: &Arc<dyn DiskFile>, sectors: u32) -> Result<Parts, DatabaseError> {
    let failed = Arc::default();
    let from = |begin| Box::new(Rest { file: Arc::clone(file), begin, failed: Arc::clone(&failed) });
    let database_at = |sectors| HEADER_BYTES + wal::offset(sectors);
    let ring = from(HEADER_BYTES);
    match ring_sectors(file.as_ref())? {
        BEING_MADE => {
            file.set_size(HEADER_BYTES)?;
            write_header(file.as_ref(), BEING_MADE)?;
            let sectors = sectors.max(1);
            file.set_size(database_at(sectors))?;
            wal::blank(ring.as_ref(), 0..sectors)?;
            let table = LogTable::open(from(database_at(sectors)))?;
            write_header(file.as_ref(), sectors)?;
            Ok(Parts { sectors, ring, table })
        }
        // redb would make a new one.
        sectors if file.size()? <= database_at(sectors) => Err(damaged("it ends before its database")),
        sectors => {
            let table = LogTable::open(from(database_at(sectors)))?;
            // Its sync may have failed, and the disk still say that the file is being made.
            write_header(file.as_ref(), sectors)?;
            Ok(Parts { sectors, ring, table })
        }
    }
}

fn header(sectors: u32) -> Vec<u8> {
    let fields = [MAGIC.as_slice(), &[VERSION], &sectors.to_be_bytes()].concat();
    [fields.as_slice(), &crc32fast::hash(&fields).to_be_bytes()].concat()
}

fn write_header(file: &dyn DiskFile, sectors: u32) -> io::Result<()> {
    file.write(0, &header(sectors))?;
    file.sync()
}

fn ring_sectors(file: &dyn DiskFile) -> Result<u32, DatabaseError> {
    let (mut found, size) = ([0; 16], file.size()?);
    if size >= HEADER_BYTES {
        file.read(0, &mut found)?;
    }
    let [magic @ .., version, first, second, third, fourth, _, _, _, _] = found;
    let sectors = u32::from_be_bytes([first, second, third, fourth]);
    if header(sectors) == found || (matches!(size, 0 | HEADER_BYTES) && found == [0; 16]) {
        Ok(sectors)
    } else if magic == MAGIC && version > VERSION {
        Err(DatabaseError::Newer { found: version, supported: VERSION })
    } else if magic == MAGIC && version < VERSION {
        Err(DatabaseError::Unusable(format!("it has format version {version}, this program reads {VERSION}")))
    } else {
        Err(damaged("it does not begin as a log does"))
    }
}

/// The error for a log whose header has a newer format version, if it has one.
pub(crate) fn newer_version(file: &dyn DiskFile) -> Option<DatabaseError> {
    ring_sectors(file).err().filter(|error| matches!(error, DatabaseError::Newer { .. }))
}

fn damaged(what: &str) -> DatabaseError {
    DatabaseError::Damaged(what.to_owned())
}

/// A file from some byte on.
#[derive(Debug)]
struct Rest {
    file: Arc<dyn DiskFile>,
    begin: u64,
    /// Of all parts. Once the ring has failed redb writes no more either, as it would when it is closed.
    /// With its kind: redb passes over a failed write-back, and reports the write after it.
    failed: Arc<OnceLock<io::ErrorKind>>,
}

impl Rest {
    fn change(&self, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if let Some(kind) = self.failed.get() {
            return Err(io::Error::new(*kind, "an earlier write has failed"));
        }
        change().inspect_err(|error| {
            self.failed.get_or_init(|| error.kind());
        })
    }
}

impl DiskFile for Rest {
    fn size(&self) -> io::Result<u64> {
        Ok(self.file.size()?.saturating_sub(self.begin))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(self.begin + offset, out)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.change(|| self.file.write(self.begin + offset, bytes))
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.change(|| self.file.set_size(self.begin + size))
    }

    fn sync(&self) -> io::Result<()> {
        self.change(|| self.file.sync())
    }
}
