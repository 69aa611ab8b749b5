//! An in-memory disk that loses unsynced writes, counts syncs, and can fail.

use std::io;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::DiskFile;

/// Sector size of the simulated disk in bytes, which is the unit of atomic writes.
const SECTOR: usize = 512;

/// A simulated disk file for tests. Clones share its contents.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disk(Arc<(Mutex<DiskContents>, Condvar)>);

/// Which unsynced writes survive a crash.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Keep {
    Nothing,
    /// A random subset of the unsynced sectors survives the crash, chosen by this seed.
    Some(u64),
}

#[derive(Debug, Default)]
struct DiskContents {
    /// The simulated disk's contents as the running program sees them.
    bytes: Vec<u8>,
    /// The simulated disk's contents at the last sync.
    synced: Vec<u8>,
    /// The writes since the last sync, as offset and data.
    unsynced: Vec<(usize, Vec<u8>)>,
    syncs: usize,
    writes: usize,
    broken: bool,
    held: bool,
    /// If the disk is full, writes beyond this offset fail.
    full_from: Option<usize>,
}

impl Disk {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// A copy of the disk as a crash would leave it. This disk is not affected.
    pub(crate) fn after_a_crash(&self, keep: Keep) -> Self {
        let contents = self.lock();
        let mut bytes = contents.synced.clone();
        if let Keep::Some(seed) = keep {
            bytes.resize(contents.bytes.len(), 0);
            let mut state = seed | 1;
            for (offset, data) in &contents.unsynced {
                for (offset, sector) in sectors(*offset, data) {
                    state ^= state << 13;
                    state ^= state >> 7;
                    state ^= state << 17;
                    if state.is_multiple_of(2) && offset + sector.len() <= bytes.len() {
                        bytes[offset..offset + sector.len()].copy_from_slice(sector);
                    }
                }
            }
        }
        Self::with(bytes)
    }

    /// A copy of the disk with one byte inverted.
    pub(crate) fn with_a_flipped_byte(&self, offset: usize) -> Self {
        let mut bytes = self.lock().bytes.clone();
        bytes[offset] ^= 0xff;
        Self::with(bytes)
    }

    pub(crate) fn size(&self) -> usize {
        self.lock().bytes.len()
    }

    pub(crate) fn syncs(&self) -> usize {
        self.lock().syncs
    }

    pub(crate) fn writes(&self) -> usize {
        self.lock().writes
    }

    /// Makes all further syncs of the simulated disk fail.
    pub(crate) fn break_down(&self) {
        self.lock().broken = true;
    }

    /// Makes the simulated disk's syncs succeed again.
    pub(crate) fn repair(&self) {
        self.lock().broken = false;
    }

    /// Makes writes beyond the simulated disk's current size fail.
    pub(crate) fn fill_up(&self) {
        let mut contents = self.lock();
        contents.full_from = Some(contents.bytes.len());
    }

    /// Lets the simulated disk grow again after `fill_up`.
    pub(crate) fn clear_up(&self) {
        self.lock().full_from = None;
    }

    /// Blocks all syncs of the simulated disk until `let_syncs_go` is called.
    pub(crate) fn hold_syncs(&self) {
        self.lock().held = true;
    }

    pub(crate) fn let_syncs_go(&self) {
        self.lock().held = false;
        self.0.1.notify_all();
    }

    fn with(bytes: Vec<u8>) -> Self {
        let contents = DiskContents { synced: bytes.clone(), bytes, ..DiskContents::default() };
        Self(Arc::new((Mutex::new(contents), Condvar::new())))
    }

    fn lock(&self) -> MutexGuard<'_, DiskContents> {
        self.0.0.lock()
    }
}

/// Splits a write at sector boundaries.
fn sectors(offset: usize, data: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let (first, others) = data.split_at((SECTOR - offset % SECTOR).min(data.len()));
    let others = others.chunks(SECTOR).enumerate();
    let begin = offset + first.len();
    std::iter::once((offset, first)).chain(others.map(move |(number, part)| (begin + number * SECTOR, part)))
}

impl DiskFile for Disk {
    fn size(&self) -> Result<u64, io::Error> {
        Ok(self.lock().bytes.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), io::Error> {
        let start = usize::try_from(offset).unwrap();
        let contents = self.lock();
        let found = contents.bytes.get(start..start + out.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
        out.copy_from_slice(found);
        Ok(())
    }

    fn set_size(&self, size: u64) -> Result<(), io::Error> {
        self.lock().bytes.resize(usize::try_from(size).unwrap(), 0);
        Ok(())
    }

    fn sync(&self) -> Result<(), io::Error> {
        let mut contents = self.lock();
        self.0.1.wait_while(&mut contents, |contents| contents.held);
        if contents.broken {
            // As on Linux, after a failed sync the writes stay readable, but no later sync persists them.
            contents.unsynced.clear();
            return Err(io::Error::other("the disk is on fire"));
        }
        contents.syncs += 1;
        let size = contents.bytes.len();
        contents.synced.resize(size, 0);
        for (offset, data) in std::mem::take(&mut contents.unsynced) {
            if let Some(target) = contents.synced.get_mut(offset..offset + data.len()) {
                target.copy_from_slice(&data);
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), io::Error> {
        let start = usize::try_from(offset).unwrap();
        let mut contents = self.lock();
        if contents.full_from.is_some_and(|full| start + data.len() > full) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let target = contents.bytes.get_mut(start..start + data.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
        target.copy_from_slice(data);
        contents.unsynced.push((start, data.to_vec()));
        contents.writes += 1;
        Ok(())
    }
}
