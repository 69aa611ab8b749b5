//! The log's tables in redb.
//!
//! Consecutive entries of a batch share a row (a *run*), which makes them cheaper to write and to purge.
//!
//! ```text
//! log      index of a run's last entry ─► its records
//! notes    NOTES + slot number ─► one metadata record
//! commits  number of commits
//! ```

use std::ops::Range;

use redb::{
    CompactionMode, Database, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _, Table,
    TableDefinition,
};

use super::engine::{EngineError, Slot, Write};
use crate::database::{self, DatabaseError, guarded};
use crate::disk::DiskFile;

type Records = Vec<&'static [u8]>;
type Rows<'t> = Table<'t, u64, Records>;

const LOG: TableDefinition<'_, u64, Records> = TableDefinition::new("log");
const NOTED: TableDefinition<'_, u64, Records> = TableDefinition::new("notes");
const COMMITS: TableDefinition<'_, (), u64> = TableDefinition::new("commits");
/// The first database key for the Raft log's metadata records. Log entries use their index as the key, and no index
/// gets this high.
pub(super) const NOTES: u64 = u64::MAX - 255;
/// Maximum size of a run (consecutive log entries in one database row), which is always read whole. redb rounds a row
/// up to a power of two, and this leaves space for the lengths.
pub(super) const RUN_BYTES: usize = 62 * 1024;

/// A [`Write`] to the Raft log, expressed as changes to keys of the database table.
#[derive(Debug, Clone)]
pub(super) enum Change<'w> {
    Keep(u64, &'w [u8]),
    Forget(Range<u64>),
}

impl<'w> From<&'w Write> for Change<'w> {
    fn from(write: &'w Write) -> Self {
        match write {
            Write::Put { index, record } => Self::Keep(*index, record),
            Write::Note { slot, record } => Self::Keep(key_of(*slot), record),
            Write::TruncateFrom(index) => Self::Forget(*index..NOTES),
            Write::PurgeTo(index) => Self::Forget(0..index + 1),
        }
    }
}

#[derive(Debug)]
pub(super) struct LogTable(Database);

impl LogTable {
    /// Opens the database, or creates it in an empty file.
    pub(super) fn open(file: Box<dyn DiskFile>) -> Result<Self, DatabaseError> {
        guarded(|| database::open(file).map(Self))
    }

    /// Number of transactions committed to the log's database so far.
    pub(super) fn commits(&self) -> Result<u64, DatabaseError> {
        guarded(|| match self.0.begin_read()?.open_table(COMMITS) {
            Err(redb::TableError::TableDoesNotExist(_)) => Ok(0),
            count => Ok(count?.get(())?.map_or(0, |count| count.value())),
        })
    }

    /// The size of the data in the log's database. Counting allocated pages would be misleading, because after a crash
    /// they include pages that the last commit freed.
    pub(super) fn used_bytes(&self) -> Result<u64, DatabaseError> {
        guarded(|| {
            let stats = self.0.begin_write()?.stats()?;
            Ok(stats.stored_bytes() + stats.metadata_bytes())
        })
    }

    /// Shrinks the log's database file. The count of committed transactions does not change.
    pub(super) fn compact(&mut self) -> Result<(), DatabaseError> {
        guarded(|| Ok(self.0.compact(CompactionMode::Balanced).map(drop)?))
    }

    fn reading<T: Default>(
        &self,
        table: TableDefinition<'_, u64, Records>,
        read: impl FnOnce(&ReadOnlyTable<u64, Records>) -> Result<T, redb::Error>,
    ) -> Result<T, EngineError> {
        guarded(|| match self.0.begin_read()?.open_table(table) {
            Err(redb::TableError::TableDoesNotExist(_)) => Ok(T::default()),
            rows => read(&rows?),
        })
        .map_err(EngineError::Read)
    }

    /// Applies the changes in order, atomically and durably.
    pub(super) fn commit(&self, changes: &[Change<'_>]) -> Result<(), EngineError> {
        let commits = self.commits().map_err(EngineError::Write)?;
        guarded(|| {
            let mut transaction = self.0.begin_write()?;
            // Without two-phase commit, redb mistakes a corrupt last commit for an incomplete one, and silently rolls
            // it back.
            transaction.set_two_phase_commit(true);
            transaction.open_table(COMMITS)?.insert((), commits + 1)?;
            change(&mut transaction.open_table(LOG)?, &mut transaction.open_table(NOTED)?, changes)?;
            Ok(transaction.commit()?)
        })
        .map_err(EngineError::Write)
    }

    pub(super) fn read(&self, range: Range<u64>, limit: usize) -> Result<Vec<(u64, Vec<u8>)>, EngineError> {
        self.reading(LOG, |rows| {
            let mut found = Vec::new();
            for row in rows.range(range.start..)? {
                let (last, run) = row?;
                let wanted = numbered(last.value(), run.value()).filter(|(index, _)| range.contains(index));
                let wanted = wanted.take(limit - found.len());
                found.extend(wanted.map(|(index, record)| (index, record.to_vec())));
                if found.len() == limit || last.value() + 1 >= range.end {
                    break;
                }
            }
            Ok(found)
        })
    }

    pub(super) fn note(&self, slot: Slot) -> Result<Option<Vec<u8>>, EngineError> {
        self.reading(NOTED, |rows| Ok(rows.get(key_of(slot))?.map(|row| row.value().concat())))
    }
}

/// The database key of a metadata record of the Raft log. Metadata and log entries share one key space.
pub(super) fn key_of(slot: Slot) -> u64 {
    NOTES + slot as u64
}

fn numbered(last: u64, run: Vec<&[u8]>) -> impl Iterator<Item = (u64, &[u8])> {
    ((last + 1).saturating_sub(run.len() as u64)..).zip(run)
}

fn change(rows: &mut Rows<'_>, notes: &mut Rows<'_>, mut changes: &[Change<'_>]) -> Result<(), redb::Error> {
    while let Some(change) = changes.first().cloned() {
        let mut done = 1;
        match change {
            Change::Keep(key @ NOTES.., note) => drop(notes.insert(key, vec![note])?),
            Change::Keep(index, _) => {
                let run = run_from(index, changes);
                done = run.len();
                let end = index + done as u64;
                forget(rows, index..end)?;
                rows.insert(end - 1, run)?;
            }
            Change::Forget(range) => forget(rows, range)?,
        }
        changes = changes.get(done..).unwrap_or_default();
    }
    Ok(())
}

/// The leading consecutive log entries that fit into one database row, at least one.
fn run_from<'w>(first: u64, changes: &[Change<'w>]) -> Vec<&'w [u8]> {
    let mut bytes = 0;
    let run = (first..).zip(changes).map_while(|(next, change)| {
        let Change::Keep(index, record) = *change else { return None };
        bytes += record.len();
        (index == next && (next == first || bytes <= RUN_BYTES)).then_some(record)
    });
    run.collect()
}

fn forget(rows: &mut Rows<'_>, range: Range<u64>) -> Result<(), redb::Error> {
    // Fast path for appends: no stored entry is in or after the range, so there is nothing to remove.
    if rows.range(range.start..)?.next().transpose()?.is_none() {
        return Ok(());
    }
    split_before(rows, range.start)?;
    split_before(rows, range.end)?;
    Ok(rows.retain_in(range, |_, _| false)?)
}

/// Splits the database row that contains both the log entry `index` and the previous entry, if there is one.
fn split_before(rows: &mut Rows<'_>, index: u64) -> Result<(), redb::Error> {
    let row = rows.range(index..)?.next().transpose()?;
    let copied = row.map(|(last, run)| (last.value(), run.value().into_iter().map(Vec::from).collect()));
    let Some((last, run)): Option<(u64, Vec<Vec<u8>>)> = copied else { return Ok(()) };
    let (mut before, mut after) = (Vec::new(), Vec::new());
    for (number, record) in numbered(last, run.iter().map(Vec::as_slice).collect()) {
        if number < index { &mut before } else { &mut after }.push(record);
    }
    if !before.is_empty() {
        rows.insert(index - 1, before)?;
        rows.insert(last, after)?;
    }
    Ok(())
}
