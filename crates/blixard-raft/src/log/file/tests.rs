//! Tests random writes against a model, with crashes at every step and with corruption.

mod disk_full;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::super::engine::{LogEngine as _, Slot, Write};
use super::LogFile;
use crate::database::DatabaseError;
use crate::disk::DiskFile;
use crate::log::table::RUN_BYTES;
use crate::log::wal::SECTOR;
use crate::testing::{Disk, Keep};

const RING: usize = 4096;
const DATABASE: usize = RING + 16 * SECTOR;

fn open(disk: &(impl DiskFile + Clone)) -> Result<LogFile, DatabaseError> {
    LogFile::open(Box::new(disk.clone()), 16)
}

fn put(index: u64, length: usize) -> Write {
    Write::Put { index, record: vec![u8::try_from(index % 255).unwrap() + 1; length] }
}

fn indexes(log: &LogFile) -> Vec<u64> {
    log.read(0..u64::MAX, usize::MAX).unwrap().into_iter().map(|(index, _)| index).collect()
}

/// The expected contents of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Model {
    entries: BTreeMap<u64, Vec<u8>>,
    notes: BTreeMap<Slot, Vec<u8>>,
    next: u64,
}

impl Model {
    fn of(log: &LogFile) -> Self {
        let entries = log.read(0..u64::MAX, usize::MAX).unwrap().into_iter().collect();
        let notes = Slot::ALL.into_iter().filter_map(|slot| Some((slot, log.note(slot).unwrap()?))).collect();
        Self { entries, notes, next: 0 }
    }

    fn apply(&mut self, write: &Write) {
        match write {
            Write::Put { index, record } => {
                self.entries.insert(*index, record.clone());
                self.next = self.next.max(index + 1);
            }
            Write::TruncateFrom(index) => {
                self.entries.split_off(index);
                self.next = self.next.min(*index);
            }
            Write::PurgeTo(index) => self.entries = self.entries.split_off(&(index + 1)),
            Write::Note { slot, record } => {
                self.notes.insert(*slot, record.clone());
            }
        }
    }

    fn same(&self, other: &Self) -> bool {
        (&self.entries, &self.notes) == (&other.entries, &other.notes)
    }
}

/// A xorshift generator.
struct Numbers(u64);

impl Numbers {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % bound
    }

    fn length(&mut self, bound: u64) -> usize {
        usize::try_from(1 + self.below(bound)).unwrap()
    }

    /// Generates a plausible batch of writes and applies it to the model.
    fn batch(&mut self, model: &mut Model) -> Vec<Write> {
        let mut batch = Vec::new();
        for _ in 0..=self.below(4) {
            let first = model.entries.first_key_value().map_or(model.next, |(index, _)| *index);
            let kept = model.next.saturating_sub(first);
            let write = match self.below(12) {
                0 if kept > 0 => Write::TruncateFrom(model.next - 1 - self.below(kept.min(5))),
                1 | 2 if kept > 8 => Write::PurgeTo(first + self.below(kept)),
                3 | 4 => {
                    let slot = Slot::ALL[usize::try_from(self.below(4)).unwrap()];
                    Write::Note { slot, record: vec![7; self.length(60)] }
                }
                5 if kept > 0 => put(first + self.below(kept), self.length(900)),
                _ => put(model.next, self.length(900)),
            };
            model.apply(&write);
            batch.push(write);
        }
        batch
    }
}

#[test]
fn log_matches_model_across_reopens() {
    for seed in 1..30 {
        let mut numbers = Numbers(seed * 0x9e37_79b9);
        let disk = Disk::new();
        let mut model = Model::default();
        let mut log = open(&disk).unwrap();
        for _ in 0..80 {
            log.commit(&numbers.batch(&mut model)).unwrap();
            assert!(Model::of(&log).same(&model), "seed {seed}");
            if numbers.below(5) == 0 {
                drop(log);
                log = open(&disk).unwrap();
                assert!(Model::of(&log).same(&model), "seed {seed}, opened again");
            }
        }
        let size = disk.size();
        assert!(size < 300 * 1024, "the file grows to {size} although it is purged");
    }
}

#[test]
fn last_within_counts_back_from_last_entry() {
    let log = open(&Disk::new()).unwrap();
    let lengths = [10, 100, 10, 10];
    let writes: Vec<_> = (5..).zip(lengths).map(|(index, length)| put(index, length)).collect();
    log.commit(&writes).unwrap();
    let begin = |range, bytes| log.last_within(range, bytes);
    assert_eq!([9, 20, 119, 130].map(|bytes| begin(5..9, bytes)), [9, 7, 7, 5]);
    assert_eq!([begin(8..9, 130), begin(9..9, 130), begin(5..8, 9)], [8, 9, 8]);
}

/// A disk that loses power before a certain write or sync, and is full beyond a certain offset.
#[derive(Debug, Clone)]
struct Failing {
    disk: Disk,
    left: Arc<Mutex<u64>>,
    offset_max: u64,
}

impl Failing {
    fn after(steps: u64, disk: &Disk) -> Self {
        Self { disk: disk.clone(), left: Arc::new(Mutex::new(steps)), offset_max: u64::MAX }
    }

    fn step(&self) -> io::Result<()> {
        let mut left = self.left.lock();
        *left = left.checked_sub(1).ok_or_else(|| io::Error::other("power loss"))?;
        Ok(())
    }
}

impl DiskFile for Failing {
    fn size(&self) -> io::Result<u64> {
        DiskFile::size(&self.disk)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.disk.read(offset, out)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.step()?;
        if offset > self.offset_max {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.disk.write(offset, bytes)
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.step()?;
        self.disk.set_size(size)
    }

    fn sync(&self) -> io::Result<()> {
        self.step()?;
        self.disk.sync()
    }
}

#[test]
fn entries_recovered_after_kill_are_durable() {
    let mut unacknowledged = 0;
    for steps in 0..20 {
        let disk = Disk::new();
        let failing = Failing::after(u64::MAX, &disk);
        let log = open(&failing).unwrap();
        log.commit(&[put(0, 100)]).unwrap();
        *failing.left.lock() = steps;
        let killed = log.commit(&[put(1, 100)]).is_err();
        drop(log);
        let found = open(&disk).unwrap();
        unacknowledged += usize::from(killed && indexes(&found) == [0, 1]);

        let later = disk.after_a_crash(Keep::Nothing);

        assert_eq!(indexes(&open(&later).unwrap()), indexes(&found));
    }
    assert!(unacknowledged > 0, "no kill came between the writes and their sync");
}

#[test]
fn entries_recovered_after_failed_sync_are_durable() {
    let disk = Disk::new();
    let log = open(&disk).unwrap();
    log.commit(&[put(0, 700)]).unwrap();
    disk.break_down();
    log.commit(&[put(1, 700)]).unwrap_err();
    drop(log);
    disk.repair();

    assert_eq!(indexes(&open(&disk).unwrap()), [0, 1]);
    assert_eq!(indexes(&open(&disk.after_a_crash(Keep::Nothing)).unwrap()), [0, 1]);
}

/// Repeatedly writes until the power fails. Each recovery must find all acknowledged writes, and all or none of the
/// interrupted batch. Returns how many batches were lost.
fn crashes(seed: u64) -> usize {
    let mut numbers = Numbers(seed * 0x9e37_79b9);
    let mut disk = Disk::new();
    let mut kept = Model::default();
    let mut torn = 0;
    for round in 0..12 {
        let failing = Failing::after(numbers.below(90), &disk);
        let mut begun = kept.clone();
        if let Ok(log) = open(&failing) {
            assert!(Model::of(&log).same(&kept), "seed {seed}, round {round}");
            while log.commit(&numbers.batch(&mut begun)).is_ok() {
                kept = begun.clone();
            }
        }
        let keep = if numbers.below(4) == 0 { Keep::Nothing } else { Keep::Some(numbers.0) };
        disk = disk.after_a_crash(keep);
        // Check a copy, so that the next round can lose power during its own recovery.
        let found = open(&disk.after_a_crash(Keep::Nothing));
        let found = Model::of(&found.unwrap_or_else(|error| panic!("seed {seed}, round {round}: {error}")));
        if found.same(&begun) {
            kept = begun;
        } else {
            assert!(found.same(&kept), "seed {seed}, round {round}: acknowledged writes are lost");
            torn += 1;
        }
    }
    torn
}

#[test]
fn crash_at_any_step_preserves_acknowledged_writes() {
    let torn: usize = (1..300).map(crashes).sum();
    assert!(torn > 500, "only {torn} crashes lost a batch");
}

/// A log after a power loss, with reused pages and sectors.
fn long_log() -> (Disk, Model) {
    let disk = Disk::new();
    let log = open(&disk).unwrap();
    let mut model = Model::default();
    for index in 0..40 {
        let note = Write::Note { slot: Slot::Vote, record: vec![9; 20] };
        let mut batch = vec![put(index, 500), note];
        if index == 20 {
            batch.push(Write::PurgeTo(12));
        }
        for write in &batch {
            model.apply(write);
        }
        log.commit(&batch).unwrap();
    }
    // The ring has three frames of two sectors.
    for write in [Write::PurgeTo(13), put(40, 700), put(41, 700), put(42, 700)] {
        model.apply(&write);
        log.commit(&[write]).unwrap();
    }
    (disk.after_a_crash(Keep::Nothing), model)
}

#[test]
fn flipped_byte_is_detected_or_harmless() {
    let (disk, model) = long_log();
    let mut refused = 0;
    // Every byte of both headers, and some bytes of each sector.
    for offset in (0..16).chain(DATABASE..DATABASE + 320).chain((0..disk.size()).step_by(61)) {
        match open(&disk.with_a_flipped_byte(offset)) {
            Err(_) => refused += 1,
            Ok(log) => assert!(Model::of(&log).same(&model), "at {offset}"),
        }
    }
    assert!(refused > 300, "{refused} refused");
}

#[test]
fn zeroed_sector_or_page_is_detected_or_harmless() {
    let (disk, model) = long_log();
    for length in [SECTOR, 4096] {
        for offset in (0..disk.size()).step_by(length) {
            let damaged = disk.after_a_crash(Keep::Nothing);
            damaged.write(offset as u64, &vec![0; length]).unwrap();
            match open(&damaged) {
                Err(error) => assert!(error.is_damage(), "at {offset}: {error}"),
                Ok(log) => assert!(Model::of(&log).same(&model), "at {offset}"),
            }
        }
    }
}

#[test]
fn corrupt_last_transaction_is_not_rolled_back() {
    let disk = Disk::new();
    let log = open(&disk).unwrap();
    log.commit(&[put(0, 20_000)]).unwrap();
    for offset in (DATABASE..disk.size()).step_by(4096) {
        assert!(
            open(&disk.with_a_flipped_byte(offset + 100)).map_or(true, |log| indexes(&log) == [0]),
            "at {offset}"
        );
    }
}

#[test]
fn truncated_or_zeroed_file_is_reported_as_damage() {
    for length in [1, RING, DATABASE, DATABASE + 4096] {
        let (disk, _) = long_log();
        disk.set_size(length as u64).unwrap();
        assert!(open(&disk).unwrap_err().is_damage(), "{length}");
    }
    let (disk, _) = long_log();
    disk.write(0, &vec![0; disk.size()]).unwrap();
    assert!(open(&disk).unwrap_err().is_damage());
}

/// The error from opening a log after these commits, if the disk dropped the writes to the `forgotten` range.
fn refusal(forgotten: impl Fn(&Disk) -> std::ops::Range<usize>, commits: &[Write]) -> String {
    let disk = Disk::new();
    let log = open(&disk).unwrap();
    let place = forgotten(&disk);
    let mut before = vec![0; place.len()];
    disk.read(place.start as u64, &mut before).unwrap();
    commits.chunks(1).for_each(|batch| log.commit(batch).unwrap());
    disk.set_size(disk.size().max(place.end) as u64).unwrap();
    disk.write(place.start as u64, &before).unwrap();
    open(&disk).unwrap_err().to_string()
}

#[test]
fn lost_write_is_detected_by_next_write() {
    let frame = refusal(|_| RING..RING + SECTOR, &[put(0, 9), put(1, 9)]);
    assert_eq!(frame, "the database is damaged: sector 1 of its write-ahead ring follows a lost write");
    let transaction = refusal(|disk| DATABASE..disk.size(), &[put(0, 9), Write::PurgeTo(0), put(1, 9)]);
    assert_eq!(
        transaction,
        "the database is damaged: sector 0 of its write-ahead ring is newer than its table"
    );
}

#[test]
fn older_format_version_is_reported() {
    let (disk, _) = long_log();
    disk.write(7, &[2]).unwrap();
    assert_eq!(
        open(&disk).unwrap_err().to_string(),
        "the database has format version 2, this program reads 3"
    );
}

#[test]
fn small_batch_costs_one_write_and_sync() {
    let disk = Disk::new();
    let log = open(&disk).unwrap();
    let before = (disk.writes(), disk.syncs());
    log.commit(&[put(0, 300), put(1, 300)]).unwrap();
    assert_eq!((disk.writes() - 1, disk.syncs() - 1), before);
}

#[test]
fn batch_spanning_rows_is_readable_from_any_index() {
    let log = open(&Disk::new()).unwrap();
    let lengths = [RUN_BYTES / 2, 10, RUN_BYTES / 2, 3 * RUN_BYTES, 10, 10];
    let writes: Vec<_> = (0..).zip(lengths).map(|(index, length)| put(index, length)).collect();
    log.commit(&writes).unwrap();
    for (first, two) in (0..).zip(writes.windows(2)) {
        for read in [log.read(first..first + 2, 9), log.read(first..9, 2)] {
            let read = read.unwrap().into_iter().map(|(index, record)| Write::Put { index, record });
            assert!(read.collect::<Vec<_>>() == two, "from {first}");
        }
    }
}

#[test]
fn log_opens_on_full_disk_and_resumes() {
    for length in [100, 900, 5000] {
        let (disk, mut model) = long_log();
        let log = open(&disk).unwrap();
        disk.fill_up();
        while log.commit(&[put(model.next, length)]).is_ok() {
            model.apply(&put(model.next, length));
        }
        drop(log);

        assert!(Model::of(&open(&disk).unwrap()).same(&model));
        disk.clear_up();
        open(&disk).unwrap().commit(&[put(model.next, length)]).unwrap();
    }
}
