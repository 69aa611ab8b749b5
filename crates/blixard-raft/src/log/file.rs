//! The log engine: redb behind a small write-ahead ring.
//!
//! A redb commit writes eight scattered pages and takes four times as long as an append. Entries and metadata are
//! therefore appended to the [ring](super::wal). When the ring is full, and on every truncation and purge, its contents
//! move to the [table](super::table) in one transaction.
//!
//! The table's commit count identifies the ring's current lap, so the transaction that takes over the frames also
//! invalidates them.

mod layout;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};
use parking_lot::Mutex;

use super::engine::{EngineError, LogEngine, Slot, Write};
use super::table::{Change, LogTable, NOTES, key_of};
use super::wal::{self, Wal};
use crate::database::DatabaseError;
use crate::disk::DiskFile;

pub(crate) use layout::newer_version;

/// Size of the write-ahead log's ring buffer in sectors, which makes 512 KiB. When it is full, about a thousand typical
/// entries move to the database in one transaction, which takes a few milliseconds.
pub(crate) const WAL_SECTORS: u32 = 1024;

/// The Raft log file is compacted at startup only if it exceeds both this many times the size of its write-ahead ring
/// (32 MiB) and `SPARSE_FACTOR` times its contents. Compaction delays the daemon while its lease runs, which is
/// worthwhile only after a large backlog.
const SPARSE_FROM_RINGS: u64 = 64;
const SPARSE_FACTOR: u64 = 8;

/// Encoded Raft log records, by their key in the database table.
type Records = BTreeMap<u64, Bytes>;

/// A Raft log that is stored in one file.
#[derive(Debug)]
pub(crate) struct LogFile {
    /// The write-ahead log. Its lock is held for the duration of a commit.
    /// A panic in a commit poisons it, so that no later commit follows a partial one.
    wal: std::sync::Mutex<Wal>,
    /// The records that are in the write-ahead log. The lock is never held during disk I/O.
    recent: Mutex<Records>,
    table: LogTable,
}

impl LogFile {
    /// Opens the Raft log, or creates it in an empty file with a write-ahead ring of `sectors` sectors. Everything that
    /// is recovered from the file is durable on return.
    pub(crate) fn open(file: Box<dyn DiskFile>, sectors: u32) -> Result<Self, DatabaseError> {
        let file = Arc::from(file);
        let mut log = Self::recover(&file, sectors)?;
        let size = file.size()?;
        if size <= SPARSE_FROM_RINGS * wal::offset(sectors)
            || size <= SPARSE_FACTOR * log.table.used_bytes()?
        {
            return Ok(log);
        }
        match log.table.compact() {
            // Compacting the database needs free disk space too, and redb is unusable after a failed write, so reopen
            // the database.
            Err(DatabaseError::Disk(error))
                if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) =>
            {
                drop(log);
                Self::recover(&file, sectors)
            }
            compacted => compacted.map(|()| log),
        }
    }

    fn recover(file: &Arc<dyn DiskFile>, sectors: u32) -> Result<Self, DatabaseError> {
        // Sync the file first, because a killed process may have left writes that are readable but not yet on disk.
        file.sync()?;
        let layout::Parts { sectors, ring, table } = layout::open(file, sectors)?;
        let (wal, frames) = Wal::open(ring, sectors, table.commits()? + 1)?;
        let mut recent = Records::new();
        for frame in frames {
            decode_frame(&mut recent, frame.into())?;
        }
        Ok(Self { wal: wal.into(), recent: Mutex::new(recent), table })
    }
}

impl LogEngine for LogFile {
    fn commit(&self, writes: &[Write]) -> Result<(), EngineError> {
        let mut wal = self.wal.lock().map_err(|_| EngineError::Panicked)?;
        if let Some(frame) = frame_of(writes).filter(|frame| wal.fits(frame)) {
            wal.append(&frame).map_err(|error| EngineError::Write(error.into()))?;
            return decode_frame(&mut self.recent.lock(), frame.into()).map_err(EngineError::Write);
        }
        let recent = self.recent.lock().clone();
        let taken_over = recent.iter().map(|(key, record)| Change::Keep(*key, record));
        let all: Vec<_> = taken_over.chain(writes.iter().map(Change::from)).collect();
        self.table.commit(&all)?;
        wal.begin_lap();
        self.recent.lock().clear();
        Ok(())
    }

    fn read(&self, range: Range<u64>, limit: usize) -> Result<Vec<(u64, Vec<u8>)>, EngineError> {
        let end = range.end.min(NOTES);
        let range = range.start.min(end)..end;
        // Read the write-ahead ring first. Records that leave it meanwhile are then found in the database table.
        let copy = |(index, record): (&u64, &Bytes)| (*index, record.to_vec());
        let recent: Vec<_> = self.recent.lock().range(range.clone()).take(limit).map(copy).collect();
        let mut found = BTreeMap::from_iter(self.table.read(range, limit)?);
        found.extend(recent);
        Ok(found.into_iter().take(limit).collect())
    }

    fn note(&self, slot: Slot) -> Result<Option<Vec<u8>>, EngineError> {
        let recent = self.recent.lock().get(&key_of(slot)).map(|record| record.to_vec());
        if recent.is_some() { Ok(recent) } else { self.table.note(slot) }
    }
}

/// Encodes a batch of log writes as one frame of the write-ahead log: each record as key (8 bytes), length (4 bytes)
/// and data. Returns `None` if the batch removes anything.
fn frame_of(writes: &[Write]) -> Option<Vec<u8>> {
    let mut frame = Vec::new();
    for write in writes {
        let Change::Keep(key, record) = write.into() else { return None };
        frame.put_u64(key);
        frame.put_u32(record.len().try_into().ok()?);
        frame.put_slice(record);
    }
    Some(frame)
}

fn decode_frame(records: &mut Records, mut frame: Bytes) -> Result<(), DatabaseError> {
    while !frame.is_empty() {
        match (frame.try_get_u64(), frame.try_get_u32().map(|length| length as usize)) {
            (Ok(key), Ok(length)) if length <= frame.len() => records.insert(key, frame.split_to(length)),
            _ => return Err(DatabaseError::Damaged("a frame ends within a record".to_owned())),
        };
    }
    Ok(())
}

#[cfg(test)]
mod tests;
