//! The layout of the log file, and its crash-safe creation.
//!
//! ```text
//! header (4096) │ write-ahead ring │ redb
//! header: magic (7) │ version (1) │ ring sectors (4, big endian; 0 during creation) │ CRC-32 (4)
//! ```
//!
//! Both parts share one file, so that one cannot be copied or lost without the other.

use std::io;
use std::sync::{Arc, OnceLock};

use crate::database::DatabaseError;
use crate::disk::DiskFile;
use crate::log::table::LogTable;
use crate::log::wal;

const MAGIC: [u8; 7] = *b"blxlog\0";
/// The format version of the Raft log file. It also covers the file format of redb, here and in checkpoints: redb
/// reports a newer format of its own as corruption.
const VERSION: u8 = 3;
const HEADER_BYTES: u64 = 4096;
const BEING_CREATED: u32 = 0;

/// The sections of a fully initialised Raft log file.
pub(super) struct Parts {
    pub(super) sectors: u32,
    pub(super) ring: Box<dyn DiskFile>,
    pub(super) table: LogTable,
}

/// Opens the sections of the Raft log file, or creates them with a write-ahead ring of `sectors` sectors.
pub(super) fn open(file: &Arc<dyn DiskFile>, sectors: u32) -> Result<Parts, DatabaseError> {
    let failed = Arc::default();
    let from = |begin| Box::new(FileSuffix { file: Arc::clone(file), begin, failed: Arc::clone(&failed) });
    let database_at = |sectors| HEADER_BYTES + wal::offset(sectors);
    let ring = from(HEADER_BYTES);
    match ring_sectors(file.as_ref())? {
        BEING_CREATED => {
            file.set_size(HEADER_BYTES)?;
            write_header(file.as_ref(), BEING_CREATED)?;
            let sectors = sectors.max(1);
            file.set_size(database_at(sectors))?;
            wal::blank(ring.as_ref(), 0..sectors)?;
            let table = LogTable::open(from(database_at(sectors)))?;
            write_header(file.as_ref(), sectors)?;
            Ok(Parts { sectors, ring, table })
        }
        // The file ends before its database section. redb would silently create an empty database.
        sectors if file.size()? <= database_at(sectors) => Err(damaged("the file ends before its database")),
        sectors => {
            let table = LogTable::open(from(database_at(sectors)))?;
            // Write the header again. Its last sync may have failed, so the disk may still mark the file as being
            // created.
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
        Err(DatabaseError::Unusable(format!(
            "the database has format version {version}, this program reads {VERSION}"
        )))
    } else {
        Err(damaged("the file has no valid log header"))
    }
}

/// The error for a log whose header has a newer format version, if it has one.
pub(crate) fn newer_version(file: &dyn DiskFile) -> Option<DatabaseError> {
    ring_sectors(file).err().filter(|error| matches!(error, DatabaseError::Newer { .. }))
}

fn damaged(what: &str) -> DatabaseError {
    DatabaseError::Damaged(what.to_owned())
}

/// A view of the part of a file from the offset `begin` to its end.
#[derive(Debug)]
struct FileSuffix {
    file: Arc<dyn DiskFile>,
    begin: u64,
    /// The first write error of any section of the log file. After the write-ahead ring fails, redb must not write
    /// either, not even on close. The error's kind is kept because redb ignores a failed write-back and reports only
    /// the next write.
    failed: Arc<OnceLock<io::ErrorKind>>,
}

impl FileSuffix {
    fn change(&self, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if let Some(kind) = self.failed.get() {
            return Err(io::Error::new(*kind, "an earlier write failed"));
        }
        change().inspect_err(|error| {
            self.failed.get_or_init(|| error.kind());
        })
    }
}

impl DiskFile for FileSuffix {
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
