//! Unpacks a NAR piece by piece and computes its hash.
//!
//! Pieces are untrusted, so names, symlink targets and the tree structure are validated. Modes and timestamps are those
//! of the Nix store. Every entry is created relative to an open directory, and symlinks are never followed. The caller
//! compares the hash.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd, OwnedFd};

use blixard_types::Sha256Hash;
use rustix::fs::{AtFlags, Mode, OFlags, Timespec, Timestamps, UTIME_OMIT};

use super::DEPTH_MAX;
use super::hasher::NarHasher;
use super::parse::Piece;

/// Maximum length of a file name, and of a symlink target (`PATH_MAX` without its NUL).
const NAME_MAX: usize = 255;
const TARGET_MAX: usize = 4095;

#[derive(Debug, thiserror::Error)]
pub(crate) enum UnpackError {
    /// The NAR does not describe a valid file tree for the Nix store. The peer that sent it is at fault.
    #[error("invalid NAR: {0}")]
    Bad(String),
    /// Writing to the local Nix store failed. The peer that sent the NAR is not at fault.
    #[error("cannot write the unpacked NAR to the Nix store")]
    Write(#[source] io::Error),
}

/// Unpacks one NAR into a file tree in the Nix store.
#[derive(Debug)]
pub(crate) struct Unpacker<'a> {
    store: &'a OwnedFd,
    root: Vec<u8>,
    hasher: NarHasher,
    /// Maximum NAR size, in bytes.
    size_max: u64,
    dirs: Vec<Dir>,
    file: Option<OpenFile>,
    complete: bool,
}

#[derive(Debug)]
struct Dir {
    fd: OwnedFd,
    /// The name of the directory's previous entry. The next name must sort after it.
    last: Vec<u8>,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    size: u64,
    left: u64,
}

impl<'a> Unpacker<'a> {
    /// Unpacks into `root` below `store`, and rejects a NAR larger than `size_max` bytes.
    pub(crate) fn new(store: &'a OwnedFd, root: &str, size_max: u64) -> Self {
        Self {
            store,
            root: root.as_bytes().to_vec(),
            hasher: NarHasher::new(),
            size_max,
            dirs: Vec::new(),
            file: None,
            complete: false,
        }
    }

    /// Unpacks the next element of the NAR. After an error, the partly unpacked file tree must be discarded.
    pub(crate) fn take(&mut self, piece: Piece<'_>) -> Result<(), UnpackError> {
        match piece {
            Piece::Directory { name } => self.directory(name)?,
            Piece::Up => self.up()?,
            Piece::File { name, executable, size } => self.file(name, executable, size)?,
            Piece::Data(bytes) => self.data(bytes)?,
            Piece::Symlink { name, target } => self.symlink(name, target)?,
        }
        if self.hasher.size() > self.size_max {
            return Err(bad(&format!("the NAR has more than {} bytes", self.size_max)));
        }
        Ok(())
    }

    /// Returns the NAR hash and size, or an error if the tree is incomplete.
    pub(crate) fn finish(self) -> Result<(Sha256Hash, u64), UnpackError> {
        if !self.complete {
            return Err(bad("the NAR is truncated"));
        }
        let size = self.hasher.size();
        Ok((self.hasher.finish(), size))
    }

    fn directory(&mut self, name: &[u8]) -> Result<(), UnpackError> {
        self.admit(name)?;
        if self.dirs.len() + 1 >= DEPTH_MAX {
            return Err(bad(&format!("the NAR is more than {DEPTH_MAX} directories deep")));
        }
        let (parent, own) = self.place(name);
        rustix::fs::mkdirat(parent, own, Mode::RWXU).map_err(write)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = rustix::fs::openat(parent, own, flags, Mode::empty()).map_err(write)?;
        self.hasher.start_directory(some(name));
        self.dirs.push(Dir { fd, last: Vec::new() });
        Ok(())
    }

    fn up(&mut self) -> Result<(), UnpackError> {
        self.ensure_no_file()?;
        let dir = self.dirs.pop().ok_or_else(|| bad("a directory ended that never began"))?;
        rustix::fs::fchmod(&dir.fd, Mode::from_raw_mode(0o555)).map_err(write)?;
        rustix::fs::futimens(&dir.fd, &stored_times()).map_err(write)?;
        self.hasher.end();
        self.complete = self.dirs.is_empty();
        Ok(())
    }

    fn file(&mut self, name: &[u8], executable: bool, size: u64) -> Result<(), UnpackError> {
        self.admit(name)?;
        if size > self.size_max {
            return Err(bad(&format!(
                "a file of {size} bytes exceeds the NAR size of {} bytes",
                self.size_max
            )));
        }
        let (parent, own) = self.place(name);
        // The umask is 0, so the file has its final mode from the start.
        let mode = Mode::from_raw_mode(if executable { 0o555 } else { 0o444 });
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = rustix::fs::openat(parent, own, flags, mode).map_err(write)?;
        self.hasher.start_file(some(name), executable, size);
        self.file = Some(OpenFile { file: File::from(fd), size, left: size });
        self.end_file_if_full()
    }

    fn data(&mut self, bytes: &[u8]) -> Result<(), UnpackError> {
        let open = self.file.as_mut().ok_or_else(|| bad("data outside a file"))?;
        open.left = open
            .left
            .checked_sub(bytes.len() as u64)
            .ok_or_else(|| bad("more data than the file's declared size"))?;
        open.file.write_all(bytes).map_err(UnpackError::Write)?;
        self.hasher.data(bytes);
        self.end_file_if_full()
    }

    fn end_file_if_full(&mut self) -> Result<(), UnpackError> {
        let Some(open) = self.file.take_if(|open| open.left == 0) else { return Ok(()) };
        rustix::fs::futimens(&open.file, &stored_times()).map_err(write)?;
        self.hasher.end_file(open.size);
        self.complete = self.dirs.is_empty();
        Ok(())
    }

    fn symlink(&mut self, name: &[u8], target: &[u8]) -> Result<(), UnpackError> {
        self.admit(name)?;
        if target.is_empty() || target.len() > TARGET_MAX || target.contains(&0) {
            return Err(bad(&format!("invalid symlink target {:?}", shown(target))));
        }
        let (parent, own) = self.place(name);
        rustix::fs::symlinkat(target, parent, own).map_err(write)?;
        rustix::fs::utimensat(parent, own, &stored_times(), AtFlags::SYMLINK_NOFOLLOW).map_err(write)?;
        self.hasher.symlink(some(name), target);
        self.complete = self.dirs.is_empty();
        Ok(())
    }

    /// Checks that a directory entry with this name may come next in the NAR.
    fn admit(&mut self, name: &[u8]) -> Result<(), UnpackError> {
        self.ensure_no_file()?;
        if self.complete {
            return Err(bad("the NAR has two roots"));
        }
        let Some(dir) = self.dirs.last_mut() else {
            return if name.is_empty() { Ok(()) } else { Err(bad("the NAR's root has a name")) };
        };
        if !is_name(name) {
            return Err(bad(&format!("invalid file name {:?}", shown(name))));
        }
        if *name <= *dir.last {
            let before = shown(&dir.last);
            return Err(bad(&format!("{:?} comes after {before:?}: names must be sorted", shown(name))));
        }
        dir.last.clear();
        dir.last.extend_from_slice(name);
        Ok(())
    }

    fn ensure_no_file(&self) -> Result<(), UnpackError> {
        if self.file.is_some() { Err(bad("a file ends early")) } else { Ok(()) }
    }

    /// Returns the parent directory and the name for a new entry.
    fn place<'b>(&'b self, name: &'b [u8]) -> (rustix::fd::BorrowedFd<'b>, &'b [u8]) {
        match self.dirs.last() {
            Some(dir) => (dir.fd.as_fd(), name),
            None => (self.store.as_fd(), &self.root),
        }
    }
}

fn is_name(name: &[u8]) -> bool {
    let special = name == b"." || name == b"..";
    (1..=NAME_MAX).contains(&name.len()) && !special && !name.contains(&b'/') && !name.contains(&0)
}

fn some(name: &[u8]) -> Option<&[u8]> {
    if name.is_empty() { None } else { Some(name) }
}

fn shown(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.get(..bytes.len().min(NAME_MAX)).unwrap_or_default()).into_owned()
}

fn bad(reason: &str) -> UnpackError {
    UnpackError::Bad(reason.to_owned())
}

fn write(error: rustix::io::Errno) -> UnpackError {
    UnpackError::Write(error.into())
}

/// Store timestamps: one second after the Unix epoch.
fn stored_times() -> Timestamps {
    Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec { tv_sec: 1, tv_nsec: 0 },
    }
}
