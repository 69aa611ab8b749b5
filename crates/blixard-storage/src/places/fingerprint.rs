//! Tells a file or a directory from another one that has taken its path.
//!
//! Device numbers, and the `f_fsid` that some file systems derive from them, change at a reboot or a pool's import. An
//! inode's number and its birth time do not, and no copy has both.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use rustix::fs::{AtFlags, CWD, FileType, StatxFlags};
use serde::{Deserialize, Serialize};

pub(crate) const ZFS_MAGIC: u32 = 0x2fc1_2fc1;
/// ext4, XFS, btrfs, ZFS, bcachefs, F2FS and tmpfs. Network and FUSE file systems may renumber their inodes.
const STABLE_INODES: [u32; 7] =
    [0xef53, 0x5846_5342, 0x9123_683e, ZFS_MAGIC, 0xca45_1a4e, 0xf2f5_2010, 0x0102_1994];
/// overlayfs renumbers only its directories.
const OVERLAY_MAGIC: u32 = 0x794c_7630;
/// `STATX_SUBVOL`, from Linux 6.10.
const SUBVOLUME: StatxFlags = StatxFlags::from_bits_retain(0x8000);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    inode: u64,
    /// Seconds and nanoseconds.
    born: Option<(i64, u32)>,
    /// A btrfs snapshot has the inodes and the birth times of its source.
    subvolume: Option<u64>,
    /// The file system's UUID. It is set only without a birth time, which some versions of `mkfs.xfs` omit for the root.
    uuid: Option<String>,
}

/// The type of a file system, as statfs(2) reports it.
pub(crate) fn magic(status: &rustix::fs::StatFs) -> u32 {
    u32::try_from(status.f_type & 0xffff_ffff).unwrap_or_default()
}

impl Fingerprint {
    /// `None` on a file system that cannot tell.
    pub(crate) fn of(path: &Path) -> io::Result<Option<Self>> {
        let wanted = StatxFlags::TYPE | StatxFlags::INO | StatxFlags::BTIME | SUBVOLUME;
        let found = rustix::fs::statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, wanted)?;
        let file_system = magic(&rustix::fs::statfs(path)?);
        let is_file = FileType::from_raw_mode(found.stx_mode.into()).is_file();
        let has_stable_inode =
            STABLE_INODES.contains(&file_system) || (file_system == OVERLAY_MAGIC && is_file);
        if !has_stable_inode {
            return Ok(None);
        }
        let known = StatxFlags::from_bits_retain(found.stx_mask);
        let has_birth = known.contains(StatxFlags::BTIME) && found.stx_btime.tv_sec != 0;
        let device = rustix::fs::makedev(found.stx_dev_major, found.stx_dev_minor);
        Ok(Some(Self {
            inode: found.stx_ino,
            born: has_birth.then_some((found.stx_btime.tv_sec, found.stx_btime.tv_nsec)),
            subvolume: known.contains(SUBVOLUME).then_some(found.stx_subvol),
            uuid: if has_birth { None } else { uuid_of(device) },
        }))
    }

    /// `None` if nothing differs, but too little is known of the two.
    pub(crate) fn is_same(&self, other: &Self) -> Option<bool> {
        fn compare<T: PartialEq>(first: Option<T>, second: Option<T>) -> Option<bool> {
            Some(first? == second?)
        }
        if self.inode != other.inode || compare(self.subvolume, other.subvolume) == Some(false) {
            return Some(false);
        }
        compare(self.born, other.born).or(compare(self.uuid.as_ref(), other.uuid.as_ref()))
    }

    #[cfg(test)]
    pub(crate) const fn born_at(seconds: i64) -> Self {
        Self { inode: 2, born: Some((seconds, 0)), subvolume: None, uuid: None }
    }
}

fn uuid_of(device: u64) -> Option<String> {
    let mut links = fs::read_dir("/dev/disk/by-uuid").ok()?.flatten();
    let link = links.find(|link| fs::metadata(link.path()).is_ok_and(|found| found.rdev() == device))?;
    link.file_name().into_string().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_facts_that_both_have_are_compared() {
        let original = Fingerprint { subvolume: Some(256), ..Fingerprint::born_at(1) };
        for (other, expected) in [
            (Fingerprint::born_at(1), Some(true)),
            (Fingerprint::born_at(2), Some(false)),
            (Fingerprint { inode: 3, ..original.clone() }, Some(false)),
            (Fingerprint { subvolume: Some(257), ..original.clone() }, Some(false)),
            (Fingerprint { born: None, ..original.clone() }, None),
        ] {
            assert_eq!(original.is_same(&other), expected, "{other:?}");
        }
    }
}
