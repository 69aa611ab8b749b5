//! The trait for a database's file, and its real implementation. The simulation implements the trait to inject faults.
//!
//! Synced writes survive a crash. Of unsynced writes, any subset of whole 512-byte sectors may survive.

use std::fmt::Debug;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, fstatvfs};

/// A file that is read and written at offsets.
pub trait DiskFile: Debug + Send + Sync + 'static {
    /// The file's size in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Fills `out` with the file's bytes at the given offset.
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;

    /// Writes all of `bytes`, which must fit within the file's size.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Truncates the file or extends it with zeros.
    fn set_size(&self, size: u64) -> io::Result<()>;

    /// Flushes the file's contents and size to disk.
    fn sync(&self) -> io::Result<()>;
}

/// A `DiskFile` on the real file system, as opposed to a simulated disk.
#[derive(Debug)]
pub(crate) struct RealFile(pub(crate) File);

impl RealFile {
    /// Opens or creates the file, and locks it. `WouldBlock` means that another process or node has it open.
    pub(crate) fn open(path: &Path) -> Result<Self, TryLockError> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        let file = options.open(path).map_err(TryLockError::Error)?;
        file.try_lock()?;
        Ok(Self(file))
    }
}

impl DiskFile for RealFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(out, offset)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.0.set_len(size)
    }

    fn sync(&self) -> io::Result<()> {
        // Linux keeps pages that it failed to write and marks them clean, so the next recovery would mistake them for
        // durable. Drop them from the page cache.
        self.0.sync_data().inspect_err(|_| {
            fadvise(&self.0, 0, None, Advice::DontNeed).ok();
        })
    }
}

/// The room that the log keeps beyond its end. It holds about 100,000 entries, while a full disk prevents checkpoints.
const RESERVE_BYTES: u64 = 64 << 20;

/// A file that allocates its blocks ahead, so that no other writer on its file system can take them.
#[derive(Debug)]
pub(crate) struct ReservingFile(RealFile);

impl ReservingFile {
    pub(crate) fn new(file: RealFile) -> Self {
        let reserving = Self(file);
        reserving.reserve();
        reserving
    }

    /// It takes at most half of the free space. A failure leaves the earlier reserve, and ZFS has none.
    fn reserve(&self) {
        let file = &self.0.0;
        let free = fstatvfs(file).map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        let end = self.size().unwrap_or_default() + RESERVE_BYTES.min(free / 2);
        fallocate(file, FallocateFlags::KEEP_SIZE, 0, end).ok();
    }
}

impl DiskFile for ReservingFile {
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, out)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write(offset, bytes)
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.0.set_size(size).inspect(|()| self.reserve())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn log_keeps_its_reserve_as_it_grows_and_shrinks() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let file = ReservingFile::new(RealFile::open(&path).unwrap());
        for size in [8 << 20, 1 << 20] {
            file.set_size(size).unwrap();
            let found = path.metadata().unwrap();
            assert_eq!(found.len(), size);
            assert!(found.blocks() * 512 >= size + RESERVE_BYTES, "{found:?}");
        }
    }
}
