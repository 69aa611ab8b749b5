//! The log's engine: redb, with a small write-ahead ring before it.
//!
//! Owns which of the two makes a batch durable. A commit of redb writes eight scattered pages and takes four times as
//! long as an append. So entries and notes are appended to the [ring](super::wal); when it is full, and with every
//! truncation and purge, all that it holds goes to the [table](super::table) in one transaction. The table counts its
//! commits, and that count names the ring's lap: the transaction which takes frames over is the one that voids them.

mod layout;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Buf as _, BufMut as _, Bytes};

use super::engine::{EngineError, LogEngine, Slot, Write};
use super::table::{Change, LogTable, NOTES, key_of};
use super::wal::{self, Wal};
use crate::database::DatabaseError;
use crate::disk::DiskFile;

pub(crate) use layout::newer_version;

/// 512 KiB: a thousand usual entries share a transaction, which is over in a few milliseconds.
pub(crate) const WAL_SECTORS: u32 = 1024;

/// A file is compacted if it is larger than so many rings (32 MiB), and so many times what it holds: only what a backlog
/// has left is worth the time of a daemon that starts, whose lease runs meanwhile.
const SPARSE_FROM_RINGS: u64 = 64;
const SPARSE_FACTOR: u64 = 8;

/// Records, by the table's keys.
type Records = BTreeMap<u64, Bytes>;

/// A log in a file.
#[derive(Debug)]
pub(crate) struct LogFile {
    /// Held for a whole commit.
    wal: Mutex<Wal>,
    /// What the ring holds. Never held while the disk is waited for.
    recent: Mutex<Records>,
    table: LogTable,
}

impl LogFile {
    /// Opens it, or makes it in an empty file, with a ring of so many sectors. All that is found is durable.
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
            // Moving pages needs room, too. redb is of no use after a write that failed.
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
        // A process that was killed leaves writes that are whole to a reader and not yet on the disk.
        file.sync()?;
        let layout::Parts { sectors, ring, table } = layout::open(file, sectors)?;
        let (wal, frames) = Wal::open(ring, sectors, table.commits()? + 1)?;
        let mut recent = Records::new();
        for frame in frames {
            take_in(&mut recent, frame.into())?;
        }
        Ok(Self { wal: Mutex::new(wal), recent: Mutex::new(recent), table })
    }

    fn recent(&self) -> MutexGuard<'_, Records> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogEngine for LogFile {
    fn commit(&self, writes: &[Write]) -> Result<(), EngineError> {
        let mut wal = self.wal.lock().map_err(|_| EngineError::Panicked)?;
        if let Some(frame) = frame_of(writes).filter(|frame| wal.takes(frame)) {
            wal.append(&frame).map_err(|error| EngineError::Write(error.into()))?;
            return take_in(&mut self.recent(), frame.into()).map_err(EngineError::Write);
        }
        let recent = self.recent().clone();
        let taken_over = recent.iter().map(|(key, record)| Change::Keep(*key, record));
        let all: Vec<_> = taken_over.chain(writes.iter().map(Change::from)).collect();
        self.table.commit(&all)?;
        wal.begin_lap();
        self.recent().clear();
        Ok(())
    }

    fn read(&self, range: Range<u64>, limit: usize) -> Result<Vec<(u64, Vec<u8>)>, EngineError> {
        let end = range.end.min(NOTES);
        let range = range.start.min(end)..end;
        // These first: what leaves them meanwhile is in the table by then.
        let copy = |(index, record): (&u64, &Bytes)| (*index, record.to_vec());
        let recent: Vec<_> = self.recent().range(range.clone()).take(limit).map(copy).collect();
        let mut found = BTreeMap::from_iter(self.table.read(range, limit)?);
        found.extend(recent);
        Ok(found.into_iter().take(limit).collect())
    }

    fn note(&self, slot: Slot) -> Result<Option<Vec<u8>>, EngineError> {
        let recent = self.recent().get(&key_of(slot)).map(|record| record.to_vec());
        if recent.is_some() { Ok(recent) } else { self.table.note(slot) }
    }
}

/// For each record its key (8), its length (4) and itself; none for a batch that removes something.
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

fn take_in(records: &mut Records, mut frame: Bytes) -> Result<(), DatabaseError> {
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
