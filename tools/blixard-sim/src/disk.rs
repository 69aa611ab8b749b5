//! A node's in-memory disk. It can lose unsynced writes, fail, fill up and lose power.
//!
//! Which unsynced writes survive a crash depends on their offsets and a seed, not on their order. One seed therefore
//! gives one outcome, in whatever order the database writes its pages. A power loss invalidates all open handles.

mod contents;
mod files;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;

use blixard_raft::{DiskFile, SharedFiles};
use parking_lot::{Mutex, MutexGuard};

use contents::DiskContents;
pub use contents::Keep;
use files::{DiskFiles, Tree};

/// A simulated disk. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct Disk(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    log: DiskContents,
    tree: Tree,
    /// Number of power losses so far. A handle is valid only while this is unchanged.
    powered: u64,
    on: bool,
    trouble: Trouble,
    /// A scheduled power loss: the number of writes until it happens, and what survives.
    cut: Option<(u64, Keep)>,
    writes: u64,
}

/// An injected disk fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Trouble {
    #[default]
    None,
    /// Syncs fail, and some of the unsynced data is lost.
    SyncsFail(Keep),
    /// Writes that need space fail.
    Full,
    /// A sync of the log persists only the data of the previous sync, so the latest writes are acknowledged too early.
    Lies,
}

impl Disk {
    /// Powers the disk on, so that new handles work.
    pub fn power_on(&self) {
        self.lock().on = true;
    }

    /// Cuts the power and invalidates all handles. `keep` decides which unsynced writes survive.
    pub fn power_off(&self, keep: Keep) {
        self.lock().power_off(keep);
    }

    /// Schedules a power loss after this many more writes.
    pub fn power_off_after(&self, writes: u64, keep: Keep) {
        self.lock().cut = Some((writes, keep));
    }

    /// Replaces the disk with an empty one that is powered off.
    pub(crate) fn erase(&self) {
        let mut inner = self.lock();
        *inner = Inner { powered: inner.powered + 1, ..Inner::default() };
    }

    pub fn is_on(&self) -> bool {
        self.lock().on
    }

    /// Sets or clears the injected fault.
    pub fn trouble(&self, trouble: Trouble) {
        self.lock().trouble = trouble;
    }

    /// Returns an independent disk with a copy of the current log.
    #[must_use]
    pub fn copied(&self) -> Self {
        let log = self.lock().log.copied();
        Self(Arc::new(Mutex::new(Inner { log, on: true, ..Inner::default() })))
    }

    /// Returns the number of writes so far.
    pub fn writes(&self) -> u64 {
        self.lock().writes
    }

    /// Returns the file that holds the log.
    pub fn log(&self) -> Box<dyn DiskFile> {
        Box::new(Part { powered: self.lock().powered, disk: self.clone(), which: Which::Log })
    }

    /// Returns the file system that holds checkpoints.
    pub fn files(&self) -> SharedFiles {
        Arc::new(DiskFiles { powered: self.lock().powered, disk: self.clone() })
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    /// Locks the disk, or fails if it lost power since the handle was opened.
    fn as_of(&self, powered: u64) -> Result<MutexGuard<'_, Inner>, io::Error> {
        let inner = self.lock();
        if inner.on && inner.powered == powered { Ok(inner) } else { Err(gone()) }
    }
}

fn gone() -> io::Error {
    io::Error::other("the disk lost power")
}

impl Inner {
    fn contents(&mut self, which: Which) -> Result<&mut DiskContents, io::Error> {
        match which {
            Which::Log => Ok(&mut self.log),
            Which::File(file) => Ok(self.tree.contents.get_mut(&file).ok_or(io::ErrorKind::NotFound)?),
        }
    }

    fn power_off(&mut self, keep: Keep) {
        if !self.on {
            return;
        }
        self.on = false;
        self.powered += 1;
        self.cut = None;
        self.trouble = Trouble::None;
        self.log.crash(keep);
        self.tree.crash(keep);
    }

    /// Counts a mutating operation. A scheduled power loss may happen before it.
    fn step(&mut self) -> Result<(), io::Error> {
        self.writes += 1;
        if let Some((left, keep)) = &mut self.cut {
            if *left == 0 {
                let keep = *keep;
                self.power_off(keep);
                return Err(gone());
            }
            *left -= 1;
        }
        Ok(())
    }

    /// Counts an operation that needs free space.
    fn grow(&mut self) -> Result<(), io::Error> {
        self.step()?;
        if self.trouble == Trouble::Full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Applies the injected fault to a sync.
    fn sync(&mut self) -> Result<Sync, io::Error> {
        self.step()?;
        match self.trouble {
            Trouble::SyncsFail(keep) => {
                self.log.crash(keep);
                self.tree.crash(keep);
                Err(io::Error::other("the disk cannot sync"))
            }
            Trouble::Lies => Ok(Sync::Late),
            Trouble::None | Trouble::Full => Ok(Sync::Real),
        }
    }
}

/// Whether a sync persists everything or lags one sync behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sync {
    Real,
    Late,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Which {
    Log,
    File(u64),
}

/// One file, as redb sees it.
#[derive(Debug)]
struct Part {
    disk: Disk,
    powered: u64,
    which: Which,
}

impl DiskFile for Part {
    fn size(&self) -> Result<u64, io::Error> {
        Ok(self.disk.as_of(self.powered)?.contents(self.which)?.bytes().len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), io::Error> {
        self.disk.as_of(self.powered)?.contents(self.which)?.read(offset, out)
    }

    fn set_size(&self, length: u64) -> Result<(), io::Error> {
        let mut inner = self.disk.as_of(self.powered)?;
        if length > inner.contents(self.which)?.bytes().len() as u64 {
            inner.grow()?;
        } else {
            inner.step()?;
        }
        inner.contents(self.which)?.set_len(length)
    }

    fn sync(&self) -> Result<(), io::Error> {
        let mut inner = self.disk.as_of(self.powered)?;
        match inner.sync()? {
            Sync::Late if self.which == Which::Log => inner.log.sync_late(),
            Sync::Real | Sync::Late => inner.contents(self.which)?.sync(),
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), io::Error> {
        let mut inner = self.disk.as_of(self.powered)?;
        inner.grow()?;
        inner.contents(self.which)?.write(offset, data)
    }
}
