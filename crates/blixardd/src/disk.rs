//! Reports the free space on the disk that holds the Raft log.

use std::path::PathBuf;

use blixard_server::Disk;

/// Measures the free space of the file system that holds a directory.
#[derive(Debug)]
pub(crate) struct DataDisk(pub(crate) PathBuf);

impl Disk for DataDisk {
    fn free_bytes(&self) -> u64 {
        rustix::fs::statvfs(&self.0).map_or(0, |stat| stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}
