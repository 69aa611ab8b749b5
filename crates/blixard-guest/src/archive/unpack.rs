//! Unpacks an archive, which may come from an untrusted guest.
//!
//! A copy is unpacked in a private directory beside its destination, and renamed into place once it is complete.

use std::cell::Cell;
use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};
use tar::{Entry, EntryType, Header};

use super::{Note, OUTSIDE_ERROR, ROOT, SPARSE_MARKER};

/// Maximum bytes between the contents of two files. The tar library holds extended headers in memory.
const HEADERS_MAX: u64 = 1 << 20;
/// Maximum number of skipped entries that are named.
const NOTES_MAX: usize = 1000;

/// Where an archive is unpacked.
pub enum Destination {
    /// `target`, or `target/name` if `target` is a directory. An existing file is replaced, but a directory with
    /// contents is not. A link that `target` names is followed, and a device or pipe is written to.
    Path { target: PathBuf, name: String },
    /// Receives the data of a single file.
    Stream(Box<dyn Write + Send>),
}

/// Unpacks an archive from a blocking reader, and returns the entries that were skipped.
pub fn read_archive(reader: impl Read, destination: Destination) -> io::Result<Vec<Note>> {
    match destination {
        Destination::Stream(stream) => write_to_stream(reader, stream),
        Destination::Path { target, name } => match target.metadata() {
            Ok(found) if found.is_dir() => install(reader, &inside(&target, &name)?),
            Ok(found) if found.is_file() => install(reader, &target.canonicalize()?),
            Ok(_) => write_to_stream(reader, File::options().write(true).open(&target)?),
            Err(_) if target.is_symlink() => {
                Err(io::Error::other("it is a symbolic link whose target does not exist"))
            }
            Err(_) => install(reader, &target),
        },
    }
}

/// The path of the copy in a directory. A link there is not followed, because an earlier copy may have created it.
fn inside(directory: &Path, name: &str) -> io::Result<PathBuf> {
    if Path::new(name).file_name().is_none_or(|file| file != name) {
        return Err(io::Error::other("the target is a directory, and the source has no file name"));
    }
    let path = directory.join(name);
    if path.symlink_metadata().is_ok_and(|found| !found.is_file() && !found.is_dir()) {
        let path = path.display();
        return Err(io::Error::other(format!(
            "{path} is a link, a device or a pipe; to write to it, name it as the target"
        )));
    }
    Ok(path)
}

fn write_to_stream(reader: impl Read, mut stream: impl Write) -> io::Result<Vec<Note>> {
    let mut has_file = false;
    for_each_entry(reader, |entry, path| {
        if path != Path::new(ROOT) || !is_file(entry.header().entry_type()) {
            return Err(io::Error::other("only a single file can be written to a device or a pipe"));
        } else if std::mem::replace(&mut has_file, true) {
            return Err(io::Error::other("the file changed during the copy, so the written data is invalid"));
        }
        io::copy(entry, &mut stream).map(drop)
    })?;
    if has_file { stream.flush().map(|()| Vec::new()) } else { Err(empty()) }
}

fn install(reader: impl Read, destination: &Path) -> io::Result<Vec<Note>> {
    let parent = destination.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    parent.metadata()?;
    let staging = tempfile::Builder::new().prefix(".blixard-cp-").tempdir_in(parent)?;
    let mut notes = Vec::new();
    let mut directories = Vec::new();
    for_each_entry(reader, |entry, path| {
        let kind = entry.header().entry_type();
        let name = path.strip_prefix(ROOT).unwrap_or(path).display();
        // Owners, and the setuid and setgid bits of files, are not applied.
        if is_file(kind) || kind.is_dir() || (kind.is_symlink() && path != Path::new(ROOT)) {
            if entry.unpack_in(staging.path())? && kind.is_dir() {
                directories.extend(Directory::keep_writable(&staging.path().join(path), entry.header())?);
            }
        } else if !matches!(kind, EntryType::Char | EntryType::Block | EntryType::Fifo) {
            if notes.iter().all(|note: &Note| !note.is_loss) || notes.len() < NOTES_MAX {
                notes.push(Note {
                    text: format!("cannot copy {name}: its type is not supported"),
                    is_loss: true,
                });
            }
        } else if notes.len() < NOTES_MAX {
            notes.push(Note { text: format!("skipped {name}: it is a device or a pipe"), is_loss: false });
        }
        Ok(())
    })?;
    let item = staging.path().join(ROOT);
    item.symlink_metadata().map_err(|_| empty())?;
    // Moving a directory needs the permission to write to it, so the top comes last.
    let top = item.canonicalize()?;
    let (top, below): (Vec<_>, Vec<_>) = directories.into_iter().partition(|directory| directory.path == top);
    below.iter().rev().try_for_each(|directory| directory.finish(&directory.path))?;
    fs::rename(item, destination).map_err(|error| {
        if !destination.is_dir() {
            return error;
        }
        let path = destination.display();
        io::Error::other(format!("the directory {path} already exists; choose another target, or rename it"))
    })?;
    top.last().map_or(Ok(()), |directory| directory.finish(destination))?;
    Ok(notes)
}

fn is_file(kind: EntryType) -> bool {
    matches!(kind, EntryType::Regular | EntryType::GNUSparse)
}

fn empty() -> io::Error {
    io::Error::other("the archive is empty")
}

/// Visits the entries below the root, and reads the archive to its end.
fn for_each_entry<R: Read>(
    reader: R,
    mut visit: impl FnMut(&mut Entry<'_, Limited<'_, R>>, &Path) -> io::Result<()>,
) -> io::Result<()> {
    let allowance = Cell::new(HEADERS_MAX);
    let mut archive = tar::Archive::new(Limited { reader, allowance: &allowance });
    for entry in archive.entries()? {
        let mut entry = entry?;
        allowance.set(u64::MAX);
        let path = entry.path()?.into_owned();
        if path.starts_with(ROOT) && path.components().all(|part| matches!(part, Component::Normal(_))) {
            visit(&mut entry, &path)?;
        } else if path != Path::new(SPARSE_MARKER) {
            return Err(io::Error::other(OUTSIDE_ERROR));
        }
        allowance.set(HEADERS_MAX);
    }
    // An archive that was cut off between two entries looks complete, so wait for its explicit end. An older agent
    // sends too much data for a file that grows, and zeros in that data look like the end as well.
    allowance.set(u64::MAX);
    for byte in BufReader::new(archive.into_inner()).bytes() {
        if byte? != 0 {
            return Err(io::Error::other(
                "a file changed during the copy, and the rest of the archive is invalid",
            ));
        }
    }
    Ok(())
}

/// A directory whose mode and time are set once its entries are unpacked.
struct Directory {
    /// It has no links, which a later entry could replace.
    path: PathBuf,
    mode: u32,
    modified_s: i64,
}

impl Directory {
    fn keep_writable(path: &Path, header: &Header) -> io::Result<Option<Self>> {
        if !path.symlink_metadata()?.is_dir() {
            return Ok(None);
        }
        fs::set_permissions(path, Permissions::from_mode(0o700))?;
        let modified_s = header.mtime()?.cast_signed();
        Ok(Some(Self { path: path.canonicalize()?, mode: header.mode()? & 0o3777, modified_s }))
    }

    fn finish(&self, path: &Path) -> io::Result<()> {
        let time = Timespec { tv_sec: self.modified_s, tv_nsec: 0 };
        let times = Timestamps { last_access: time, last_modification: time };
        rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
        fs::set_permissions(path, Permissions::from_mode(self.mode))
    }
}

/// Fails once more bytes are read than `allowance` permits.
struct Limited<'a, R> {
    reader: R,
    allowance: &'a Cell<u64>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.reader.read(buffer)?;
        let left = self.allowance.get().checked_sub(read as u64);
        self.allowance.set(left.ok_or_else(|| io::Error::other("the archive has an oversized header"))?);
        Ok(read)
    }
}
