//! A real file system with a sync hook and a simulated full disk.

use std::fmt;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::{DiskFile, NewFile, RealFiles};

type Hook = Box<dyn FnOnce() + Send>;

/// A simulated file system for tests. Clones share its contents.
#[derive(Clone, Default)]
pub(crate) struct Files(Arc<Disk>);

#[derive(Default)]
struct Disk {
    at_the_next_sync: Mutex<Option<Hook>>,
    full: Mutex<Option<Full>>,
}

/// Which operations reveal that the simulated disk is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Full {
    /// Both the free-space query and writes show that the disk is full.
    ToAll,
    /// Writes fail, but the free-space query does not show that the disk is full.
    ToWriters,
}

impl Files {
    /// Runs `hook` during the next file sync.
    pub(crate) fn at_the_next_sync(&self, hook: impl FnOnce() + Send + 'static) {
        *self.0.at_the_next_sync.lock() = Some(Box::new(hook));
    }

    /// Makes the disk full.
    pub(crate) fn fill_up(&self, full: Full) {
        *self.0.full.lock() = Some(full);
    }

    /// Gives the simulated disk free space again after `fill_up`.
    pub(crate) fn clear_up(&self) {
        *self.0.full.lock() = None;
    }

    fn is_full(&self) -> bool {
        self.0.full.lock().is_some()
    }
}

impl fmt::Debug for Files {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Files")
    }
}

impl crate::Files for Files {
    fn make_directory(&self, path: &Path) -> io::Result<()> {
        RealFiles.make_directory(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        RealFiles.sync_directory(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        RealFiles.list(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(FaultyFile { file: RealFiles.create(path)?, disk: self.clone() }))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send + Sync>> {
        RealFiles.open(path)
    }

    fn open_at_offsets(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        if self.is_full() && self.size(path)? == 0 {
            let without_blocks = super::Disk::new();
            without_blocks.fill_up();
            return Ok(Box::new(without_blocks));
        }
        RealFiles.open_at_offsets(path)
    }

    fn size(&self, path: &Path) -> io::Result<u64> {
        RealFiles.size(path)
    }

    fn room(&self, _: &Path) -> io::Result<u64> {
        Ok(if *self.0.full.lock() == Some(Full::ToAll) { 4096 } else { u64::MAX })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealFiles.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealFiles.remove(path)
    }
}

struct FaultyFile {
    file: Box<dyn NewFile>,
    disk: Files,
}

impl Write for FaultyFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.disk.is_full() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl NewFile for FaultyFile {
    fn sync(&mut self) -> io::Result<()> {
        let hook = self.disk.0.at_the_next_sync.lock().take();
        if let Some(hook) = hook {
            hook();
        }
        self.file.sync()
    }
}
