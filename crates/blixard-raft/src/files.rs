//! The trait for the file operations of checkpoints, and its real implementation. The simulation implements the trait
//! to inject faults.
//!
//! A file's contents survive a crash once the file is synced. A created, renamed or removed name does once its
//! directory is synced.

use std::fmt::Debug;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{DiskFile, RealFile};

/// The file system operations that checkpoints need, replaceable in tests.
pub trait Files: Debug + Send + Sync + 'static {
    /// Creates a directory and its missing parents.
    fn make_directory(&self, path: &Path) -> io::Result<()>;

    /// Makes a directory's entries durable.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;

    /// Lists a directory, in no particular order.
    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>>;

    /// Creates or truncates a file.
    fn create(&self, path: &Path) -> io::Result<Box<dyn NewFile>>;

    /// Opens a file. It stays readable even if it is replaced or removed.
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send + Sync>>;

    /// Like `open`, for reading and writing at offsets.
    fn open_at_offsets(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;

    /// A file's size in bytes.
    fn size(&self, path: &Path) -> io::Result<u64>;

    /// Free bytes on a directory's file system. The default implementation reports unlimited space.
    fn room(&self, _directory: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    /// Renames a file, replacing the target.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    fn remove(&self, path: &Path) -> io::Result<()>;
}

/// A file that is being written.
pub trait NewFile: Write + Send + Sync {
    /// Flushes the file's contents to disk.
    fn sync(&mut self) -> io::Result<()>;
}

pub type SharedFiles = Arc<dyn Files>;

/// The operating system's file system.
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
