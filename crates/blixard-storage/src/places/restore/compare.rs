//! Compares the contents of a share's files with those of a copy.
//!
//! A guest chooses a file's size and its modification time, so neither shows that the file is unchanged. It cannot choose
//! the inode and its change time.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};

use crate::places::listing::{FileError, Item, below};

/// The record size of ZFS, and the largest block of rsync.
const CHUNK_BYTES: u64 = 128 << 10;
/// Change times are coarse, so a file that has just changed may change again without a new one.
const SETTLED_SECONDS: i64 = 2;

/// The files that were equal while the guest ran, so that its downtime does not include reading them. Each has the inode of
/// the source, and the inode and the change time in the share.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct EqualFiles(BTreeSet<(u64, u64, (i64, u32))>);

pub(super) struct Comparison<'a> {
    pub(super) source: &'a Path,
    pub(super) share: &'a Path,
    pub(super) equal: EqualFiles,
    /// The time before the share was listed, in seconds.
    pub(super) listed_at: i64,
}

/// Reading changes no access time, which would use space below a snapshot.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOATIME | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

fn next_chunk(file: &File, chunk: &mut Vec<u8>) -> io::Result<()> {
    chunk.clear();
    file.take(CHUNK_BYTES).read_to_end(chunk).map(drop)
}

impl Comparison<'_> {
    /// How many bytes of the source's file the share lacks. All of them if the share's file cannot be read.
    pub(super) fn differing_bytes(
        &mut self,
        path: &[u8],
        wanted: &Item,
        found: &Item,
    ) -> Result<u64, FileError> {
        let version = (wanted.inode, found.inode, found.changed);
        if (wanted.inode, wanted.changed) == (found.inode, found.changed) || self.equal.0.contains(&version) {
            return Ok(0);
        }
        let unreadable = FileError::of("read in the copy", path);
        let source = open(&below(self.source, path)).map_err(&unreadable)?;
        let Ok(present) = open(&below(self.share, path)) else { return Ok(u64::MAX) };
        let capacity = usize::try_from(wanted.size.min(CHUNK_BYTES)).unwrap_or_default() + 1;
        let [mut expected, mut actual] = [(); 2].map(|()| Vec::with_capacity(capacity));
        let mut differing = 0;
        loop {
            next_chunk(&source, &mut expected).map_err(&unreadable)?;
            if expected.is_empty() {
                break;
            }
            if next_chunk(&present, &mut actual).is_err() {
                return Ok(u64::MAX);
            }
            if expected != actual {
                differing += expected.len() as u64;
            }
        }
        if differing == 0 && found.changed.0 < self.listed_at - SETTLED_SECONDS {
            self.equal.0.insert(version);
        }
        Ok(differing)
    }
}
