//! The space and the inodes that a file system has, and that a restore needs.

use std::fs::File;
use std::io;
use std::ops::Add;
use std::path::Path;

use blixard_core::ports::copies::CopyError;
use rustix::fs::{IFlags, Mode, OFlags, ioctl_ficlone, ioctl_getflags, ioctl_setflags};
use serde::{Deserialize, Serialize};

use super::fingerprint::{ZFS_MAGIC, magic};
use crate::import::RESERVE_MIB;

/// The daemon's own records and the guests of a file system need some inodes meanwhile.
const RESERVE_INODES: u64 = 32;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Amount {
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
}

impl Amount {
    pub(crate) const fn file(bytes: u64) -> Self {
        Self { bytes, inodes: 1 }
    }

    pub(crate) const fn without(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(other.bytes),
            inodes: self.inodes.saturating_sub(other.inodes),
        }
    }
}

impl Add for Amount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            inodes: self.inodes.saturating_add(other.inodes),
        }
    }
}

/// What is free on a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Room {
    pub(crate) free_bytes: u64,
    size_bytes: u64,
    /// `None` if the file system has no limit.
    free_inodes: Option<u64>,
}

impl Room {
    pub(crate) fn at(path: &Path) -> io::Result<Self> {
        let found = rustix::fs::statvfs(path)?;
        Ok(Self {
            free_bytes: found.f_bavail.saturating_mul(found.f_frsize),
            size_bytes: found.f_blocks.saturating_mul(found.f_frsize),
            free_inodes: (found.f_files > 0).then_some(found.f_favail),
        })
    }

    /// What the restore of a share leaves free. Unlike the state directory, a share may have a small file system.
    pub(crate) fn share_reserve_mib(self) -> u64 {
        ((self.size_bytes / 50) >> 20).clamp(1, RESERVE_MIB)
    }

    /// Fails unless `needed` fits, and leaves the reserve. The error names `path`.
    pub(crate) fn check(self, path: &Path, needed: Amount, reserve_mib: u64) -> Result<(), CopyError> {
        let path = path.display().to_string();
        if self.free_bytes.saturating_sub(needed.bytes) < reserve_mib << 20 {
            let needed_mib = (needed.bytes > 0).then(|| needed.bytes.div_ceil(1 << 20));
            return Err(CopyError::NoSpace { path, reserve_mib, needed_mib });
        }
        let needed = needed.inodes.saturating_add(RESERVE_INODES);
        match self.free_inodes {
            Some(free) if free < needed => Err(CopyError::NoInodes { path, needed, free }),
            _ => Ok(()),
        }
    }
}

/// A file in a directory that has no name, and so changes nothing there.
pub(crate) fn unnamed_file(directory: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    Ok(rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR)?.into())
}

/// Lets an empty file share all blocks of another one.
pub(crate) fn clone_file(source: &File, target: &File) -> io::Result<()> {
    // btrfs clones only between files that agree on this flag.
    if let (Ok(wanted), Ok(present)) = (ioctl_getflags(source), ioctl_getflags(target))
        && wanted.contains(IFlags::NOCOW) != present.contains(IFlags::NOCOW)
    {
        ioctl_setflags(target, present ^ IFlags::NOCOW)?;
    }
    Ok(ioctl_ficlone(target, source)?)
}

/// ZFS clones only blocks that it has written, and not between datasets.
pub(crate) fn is_on_zfs(file: &File) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|found| magic(&found) == ZFS_MAGIC)
}

pub(crate) fn has_reflinks(directory: &Path) -> bool {
    unnamed_file(directory).and_then(|source| clone_file(&source, &unnamed_file(directory)?)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn need_must_leave_space_and_inodes() {
        let room = Room { free_bytes: 40 << 20, size_bytes: 200 << 20, free_inodes: Some(100) };
        let check = |mebibytes: u64, inodes| {
            let needed = Amount { bytes: mebibytes << 20, inodes };
            room.check(Path::new("/tank"), needed, room.share_reserve_mib())
                .map_err(|error| error.to_string())
        };
        assert_eq!(check(36, 68), Ok(()));
        assert!(check(37, 0).unwrap_err().contains("of 37 MiB must leave 4 MiB free"));
        assert!(check(0, 69).unwrap_err().contains("has 100 free inodes"));
    }
}
