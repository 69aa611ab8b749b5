//! Unpacks a NAR piece by piece and computes its hash.
//!
//! Pieces are untrusted, so names, symlink targets and the tree structure are validated. Modes and timestamps are those
//! of the Nix store. Every entry is created relative to an open directory, and symlinks are never followed. The caller
//! compares the hash.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt as _;

use blixard_model::Sha256Hash;
use rustix::fs::{AtFlags, Mode, OFlags, Timespec, Timestamps, UTIME_OMIT};

use super::hasher::NarHasher;
use super::parse::Piece;
use super::{CHUNK, DEPTH_MAX};
use crate::import::Extent;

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

struct Dir {
    fd: OwnedFd,
    /// The name of the directory's previous entry. The next name must sort after it.
    last: Vec<u8>,
}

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

    /// Appends a part of another store file to the current file. `io::copy` uses `copy_file_range`, which shares the
    /// blocks on a file system with reflinks.
    pub(crate) fn copy(
        &mut self,
        Extent { basename, offset, length }: Extent<'_>,
    ) -> Result<(), UnpackError> {
        let open = self.file.as_mut().ok_or_else(|| bad("data outside a file"))?;
        let start = open.size - open.left;
        open.left =
            open.left.checked_sub(length).ok_or_else(|| bad("more data than the file's declared size"))?;
        let copied = open_base(self.store, basename, offset)
            .and_then(|base| io::copy(&mut base.take(length), &mut open.file));
        // The base may have been collected or damaged. A refusal makes the daemon fetch the whole path instead.
        if copied.ok() != Some(length) {
            return Err(bad(&format!("cannot copy {length} bytes from {:?}", lossy(basename))));
        }
        // The copy is hashed instead of the base, which could change meanwhile.
        let mut buffer = Vec::new();
        for at in (0..length).step_by(CHUNK) {
            buffer.resize(usize::try_from(length - at).map_or(CHUNK, |left| left.min(CHUNK)), 0);
            open.file.read_exact_at(&mut buffer, start + at).map_err(UnpackError::Write)?;
            self.hasher.data(&buffer);
        }
        self.end_file_if_full()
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
        let (parent, file_name) = self.place(name);
        rustix::fs::mkdirat(parent, file_name, Mode::RWXU).map_err(write)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = rustix::fs::openat(parent, file_name, flags, Mode::empty()).map_err(write)?;
        self.hasher.start_directory(name);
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
        let (parent, file_name) = self.place(name);
        // The umask is 0, so the file has its final mode from the start.
        let mode = Mode::from_raw_mode(if executable { 0o555 } else { 0o444 });
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = rustix::fs::openat(parent, file_name, flags, mode).map_err(write)?;
        self.hasher.start_file(name, executable, size);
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
            return Err(bad(&format!("invalid symlink target {:?}", lossy(target))));
        }
        let (parent, file_name) = self.place(name);
        rustix::fs::symlinkat(target, parent, file_name).map_err(write)?;
        rustix::fs::utimensat(parent, file_name, &stored_times(), AtFlags::SYMLINK_NOFOLLOW)
            .map_err(write)?;
        self.hasher.symlink(name, target);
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
            return Err(bad(&format!("invalid file name {:?}", lossy(name))));
        }
        if *name <= *dir.last {
            let before = lossy(&dir.last);
            return Err(bad(&format!("{:?} comes after {before:?}: names must be sorted", lossy(name))));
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

/// Opens a regular file directly in the store.
fn open_base(store: &OwnedFd, name: &[u8], offset: u64) -> io::Result<File> {
    if !is_name(name) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = File::from(rustix::fs::openat(store, name, flags, Mode::empty())?);
    if !file.metadata()?.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    file.seek(SeekFrom::Start(offset))?;
    Ok(file)
}

fn is_name(name: &[u8]) -> bool {
    let special = name == b"." || name == b"..";
    (1..=NAME_MAX).contains(&name.len()) && !special && !name.contains(&b'/') && !name.contains(&0)
}

fn lossy(bytes: &[u8]) -> String {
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

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// Unpacks a file of five bytes, whose middle three come from `middle`.
    fn unpack(
        middle: impl FnOnce(&mut Unpacker<'_>) -> Result<(), UnpackError>,
    ) -> Result<(Sha256Hash, Vec<u8>), UnpackError> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("base"), "0123456789").unwrap();
        std::os::unix::fs::symlink("base", dir.path().join("link")).unwrap();
        let store = File::open(dir.path()).unwrap().into();
        let mut unpacker = Unpacker::new(&store, "new", 1000);
        unpacker.take(Piece::File { name: b"", executable: false, size: 5 })?;
        unpacker.take(Piece::Data(b"a"))?;
        middle(&mut unpacker)?;
        unpacker.take(Piece::Data(b"z"))?;
        Ok((unpacker.finish()?.0, std::fs::read(dir.path().join("new")).unwrap()))
    }

    #[test]
    fn copied_extent_equals_the_same_bytes_as_data() {
        let copied = unpack(|unpacker| unpacker.copy(Extent { basename: b"base", offset: 4, length: 3 }));
        assert_eq!(copied.unwrap(), unpack(|unpacker| unpacker.take(Piece::Data(b"456"))).unwrap());
    }

    #[test]
    fn extent_outside_a_store_file_is_refused() {
        for (name, offset, length) in [
            ("link", 0, 3),
            ("./base", 0, 3),
            ("gone", 0, 3),
            ("base", 8, 3),
            ("base", 0, 5),
            ("base", u64::MAX, 3),
        ] {
            let copied =
                unpack(|unpacker| unpacker.copy(Extent { basename: name.as_bytes(), offset, length }));
            assert_matches!(copied, Err(UnpackError::Bad(_)), "{name} {offset} {length}: {copied:?}");
        }
    }
}
