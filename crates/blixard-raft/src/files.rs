//! The few operations on files that checkpoints need, so that a simulation can lose and spoil them.
//!
//! Owns the port and its real implementation. What was written to a file survives a crash once it is
//! synced; a name, new, changed or removed, once its directory is.

use std::fmt::Debug;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{DiskFile, RealFile};

/// Files in directories.
pub trait Files: Debug + Send + Sync + 'static {
    /// Makes a directory and those above it, unless they are there.
    fn make_directory(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in a directory survive a crash.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;

    /// What is in a directory, in any order.
    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>>;

    /// Makes a file, empty even if there was one.
    fn create(&self, path: &Path) -> io::Result<Box<dyn NewFile>>;

    /// Opens a file. It can be read to its end even if it is replaced or removed meanwhile.
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send + Sync>>;

    /// The same, to be read and written at offsets.
    fn open_at_offsets(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;

    /// Bytes of a file.
    fn size(&self, path: &Path) -> io::Result<u64>;

    /// Bytes that can still be written to the disk that a directory is on, if it can be filled.
    fn room(&self, _directory: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    /// Gives a file another name, over what had it.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
}

/// A file that is being written.
pub trait NewFile: Write + Send + Sync {
    /// Makes what was written survive a crash.
    fn sync(&mut self) -> io::Result<()>;
}

/// A handle to files.
pub type SharedFiles = Arc<dyn Files>;

/// Files of the operating system.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealFiles;

impl Files for RealFiles {
    fn make_directory(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(path)?.map(|found| Ok(found?.path())).collect()
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(File::create(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send + Sync>> {
        Ok(Box::new(File::open(path)?))
    }

    fn open_at_offsets(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(RealFile(File::options().read(true).write(true).open(path)?)))
    }

    fn size(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::metadata(path)?.len())
    }

    fn room(&self, directory: &Path) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(directory)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }
}

impl NewFile for File {
    fn sync(&mut self) -> io::Result<()> {
        self.sync_all()
    }
}
