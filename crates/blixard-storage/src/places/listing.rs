//! Lists the files of a share or of its copy. It follows no link, and enters no other file system.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Statx, StatxAttributes, StatxFlags};

/// In a btrfs snapshot, an empty directory with this inode stands for each nested subvolume.
const PLACEHOLDER_INODE: u64 = 2;
/// A message shows this many characters from each end of a longer path.
const SHOWN_CHARS: usize = 100;

/// By the path below the top. A directory precedes its contents.
pub(super) type Listing = BTreeMap<Vec<u8>, Item>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Directory,
    File,
    /// No copy has devices.
    Device,
    /// A link, a pipe or a socket.
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) kind: Kind,
    pub(super) inode: u64,
    pub(super) links: u32,
    pub(super) owner: u32,
    pub(super) group: u32,
    pub(super) mode: u16,
    pub(super) size: u64,
    pub(super) allocated: u64,
    /// The change time, which a guest cannot choose, in seconds and nanoseconds.
    pub(super) changed: (i64, u32),
    pub(super) modified: (i64, u32),
    /// Whether it is immutable or append-only.
    pub(super) is_locked: bool,
}

/// Why the files of a share cannot be restored or given to an account.
#[derive(Debug, thiserror::Error)]
#[error("{} {problem}", shown(.path))]
pub(crate) struct FileError {
    pub(super) path: Vec<u8>,
    pub(super) problem: String,
}

/// A guest's path for a message.
pub(crate) fn shown(path: &[u8]) -> String {
    let text: Vec<char> =
        blixard_model::text::one_line(&format!("./{}", String::from_utf8_lossy(path))).chars().collect();
    match text.len().checked_sub(SHOWN_CHARS).filter(|tail| *tail > SHOWN_CHARS) {
        Some(tail) => text.iter().take(SHOWN_CHARS).chain(&['…']).chain(text.iter().skip(tail)).collect(),
        None => text.into_iter().collect(),
    }
}

impl FileError {
    pub(super) fn new(path: &[u8], problem: impl Into<String>) -> Self {
        Self { path: path.to_vec(), problem: problem.into() }
    }

    pub(super) fn locked(path: &[u8]) -> Self {
        Self::new(path, "is immutable or append-only; run `chattr -ia` on it")
    }

    pub(crate) fn of<'a>(action: &'static str, path: &'a [u8]) -> impl Fn(io::Error) -> Self + 'a {
        move |cause| match cause.kind() {
            ErrorKind::InvalidFilename => {
                Self::new(path, "has too long a path; shorten it to less than 4,000 bytes")
            }
            _ => Self::new(path, format!("cannot be {action}: {cause}")),
        }
    }
}

pub(super) fn below(root: &Path, path: &[u8]) -> PathBuf {
    root.join(OsStr::from_bytes(path))
}

fn status(path: &Path) -> io::Result<Statx> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
    Ok(rustix::fs::statx(CWD, path, flags, StatxFlags::BASIC_STATS)?)
}

pub(super) fn is_locked(path: &Path) -> bool {
    status(path).is_ok_and(|found| Item::of(&found).is_locked)
}

impl Item {
    pub(super) fn has_metadata_of(&self, other: &Self) -> bool {
        self.owner == other.owner
            && self.group == other.group
            && self.mode == other.mode
            && self.modified == other.modified
    }

    fn of(found: &Statx) -> Self {
        let kind = match FileType::from_raw_mode(found.stx_mode.into()) {
            FileType::Directory => Kind::Directory,
            FileType::RegularFile => Kind::File,
            // The device 0:0 is a whiteout of overlayfs, which anyone may create.
            _ if (found.stx_rdev_major, found.stx_rdev_minor) != (0, 0) => Kind::Device,
            _ => Kind::Other,
        };
        Self {
            kind,
            inode: found.stx_ino,
            links: found.stx_nlink,
            owner: found.stx_uid,
            group: found.stx_gid,
            mode: found.stx_mode,
            size: found.stx_size,
            allocated: found.stx_blocks.saturating_mul(512),
            changed: (found.stx_ctime.tv_sec, found.stx_ctime.tv_nsec),
            modified: (found.stx_mtime.tv_sec, found.stx_mtime.tv_nsec),
            is_locked: found.stx_attributes.intersects(StatxAttributes::IMMUTABLE | StatxAttributes::APPEND),
        }
    }
}

/// Omits the `preserved` names at the top, and whatever a running guest removes meanwhile.
pub(super) fn list(root: &Path, preserved: &BTreeSet<String>) -> Result<Listing, FileError> {
    let is_gone = |error: &io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    let top = status(root).map_err(FileError::of("read", b""))?;
    let mut listing = Listing::new();
    let mut pending = vec![Vec::new()];
    while let Some(directory) = pending.pop() {
        let names = fs::read_dir(below(root, &directory)).and_then(|entries| {
            entries.map(|entry| Ok(entry?.file_name().into_vec())).collect::<io::Result<Vec<_>>>()
        });
        let names = match names {
            Err(error) if is_gone(&error) => continue,
            names => names.map_err(FileError::of("read", &directory))?,
        };
        for name in names {
            if directory.is_empty() && preserved.iter().any(|kept| kept.as_bytes() == name) {
                continue;
            }
            let path = if directory.is_empty() { name } else { [directory.as_slice(), &name].join(&b'/') };
            let found = match status(&below(root, &path)) {
                Err(error) if is_gone(&error) => continue,
                found => found.map_err(FileError::of("read", &path))?,
            };
            let item = Item::of(&found);
            let is_subvolume = item.kind == Kind::Directory
                && item.inode != PLACEHOLDER_INODE
                && (found.stx_dev_major, found.stx_dev_minor) != (top.stx_dev_major, top.stx_dev_minor);
            if is_subvolume || found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT) {
                let problem = "is another file system or subvolume; move it out of the share";
                return Err(FileError::new(&path, problem));
            }
            if item.kind == Kind::Directory {
                pending.push(path.clone());
            }
            listing.insert(path, item);
        }
    }
    Ok(listing)
}
