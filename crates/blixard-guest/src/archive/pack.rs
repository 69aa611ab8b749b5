//! Writes the archive of a tree that other programs may change meanwhile.
//!
//! An entry always has exactly the size in its header. A file that shrinks is sent again, and the later entry wins.

use std::collections::VecDeque;
use std::fmt::Display;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, SeekFrom};
use rustix::io::Errno;
use tar::{Builder, EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::{Holes, Note, ROOT, SPARSE_MARKER};

/// A file up to this size is read to its end first, because the sizes in `/proc` and `/sys` are not those of the data.
const SMALL_MAX: u64 = 64 << 10;
/// Maximum amount of data in a file that claims to be small.
const BUFFERED_MAX: u64 = 16 << 20;
/// How often a file that shrinks is sent.
const ATTEMPTS: usize = 3;
/// Later holes are sent as zeros, so that the list fits the receiver's limit for headers.
const EXTENTS_MAX: usize = 32_768;
const BLOCK: u64 = 512;

/// `report` receives every file that is skipped, or that changes while it is read.
pub(super) fn write_archive(
    path: &Path,
    holes: Holes,
    writer: impl Write,
    report: &mut dyn FnMut(Note),
) -> io::Result<()> {
    let root = path.canonicalize()?;
    let metadata = root.metadata()?;
    if !metadata.is_dir() && !metadata.is_file() {
        return Err(io::Error::other("it is neither a file nor a directory"));
    }
    let mut packer =
        Packer { builder: Builder::new(writer), holes, has_marker: false, report, pending: Vec::new() };
    // Without its root the copy is worthless, and must not replace the target.
    packer.add(&root, ROOT.as_ref())??;
    while let Some((path, name)) = packer.pending.pop() {
        if let Err(error) = packer.add(&path, &name)? {
            let is_gone = error.kind() == io::ErrorKind::NotFound;
            let cause = if is_gone { "it was removed during the copy".to_owned() } else { error.to_string() };
            (packer.report)(Note { text: format!("cannot copy {}: {cause}", path.display()), is_loss: true });
        }
    }
    packer.builder.into_inner()?.flush()
}

/// The outer error is one of writing the archive. The inner error affects only one file.
type Added = io::Result<io::Result<()>>;

struct Packer<'a, W: Write> {
    builder: Builder<W>,
    holes: Holes,
    has_marker: bool,
    report: &'a mut dyn FnMut(Note),
    /// Paths with their names in the archive. The last one is next.
    pending: Vec<(PathBuf, PathBuf)>,
}

enum EntrySource {
    Directory(Vec<std::ffi::OsString>),
    Link(PathBuf),
    Small(Vec<u8>),
    Large(File),
    Special,
}

fn open(path: &Path) -> io::Result<(Metadata, EntrySource)> {
    let metadata = path.symlink_metadata()?;
    if metadata.is_dir() {
        let names = fs::read_dir(path)?.map(|entry| Ok(entry?.file_name()));
        return Ok((metadata, EntrySource::Directory(names.collect::<io::Result<_>>()?)));
    } else if metadata.is_symlink() {
        return Ok((metadata, EntrySource::Link(path.read_link()?)));
    } else if !metadata.is_file() {
        return Ok((metadata, EntrySource::Special));
    }
    // The path may have become a link or a pipe since.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Ok((metadata, EntrySource::Special));
    } else if metadata.len() > SMALL_MAX {
        return Ok((metadata, EntrySource::Large(file)));
    }
    let mut data = Vec::new();
    if file.take(BUFFERED_MAX + 1).read_to_end(&mut data)? as u64 > BUFFERED_MAX {
        return Err(io::Error::other(format!(
            "it grew to more than {} MiB during the copy",
            BUFFERED_MAX >> 20
        )));
    }
    Ok((metadata, EntrySource::Small(data)))
}

impl<W: Write> Packer<'_, W> {
    fn add(&mut self, path: &Path, name: &Path) -> Added {
        for _ in 0..ATTEMPTS {
            let added = match open(path) {
                Ok((metadata, source)) => self.append(path, name, &metadata, source)?,
                Err(error) => Err(error),
            };
            if !added.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof) {
                return Ok(added);
            }
        }
        Ok(Err(io::Error::other("it changed and became shorter each time that it was read")))
    }

    fn append(&mut self, path: &Path, name: &Path, metadata: &Metadata, source: EntrySource) -> Added {
        let mut header = Header::new_gnu();
        header.set_metadata(metadata);
        match source {
            EntrySource::Directory(mut entries) => {
                self.builder.append_data(&mut header, name, io::empty())?;
                entries.sort_unstable();
                self.pending.extend(entries.iter().rev().map(|entry| (path.join(entry), name.join(entry))));
            }
            EntrySource::Link(target) => self.builder.append_link(&mut header, name, target)?,
            EntrySource::Small(data) => {
                header.set_size(data.len() as u64);
                self.builder.append_data(&mut header, name, data.as_slice())?;
            }
            EntrySource::Large(file) => {
                if let Err(error) = self.append_file(header, name, &file, metadata)? {
                    return Ok(Err(error));
                }
                let version = |one: &Metadata| (one.len(), one.mtime(), one.mtime_nsec());
                if file.metadata().is_ok_and(|now| version(&now) != version(metadata)) {
                    let size = metadata.len();
                    self.note(format_args!(
                        "{} changed during the copy, which has its first {size} bytes",
                        path.display()
                    ));
                }
            }
            EntrySource::Special => {
                self.note(format_args!("skipped {}: it is a device, a socket or a pipe", path.display()));
            }
        }
        Ok(Ok(()))
    }

    fn note(&mut self, text: impl Display) {
        (self.report)(Note { text: text.to_string(), is_loss: false });
    }

    fn append_file(&mut self, mut header: Header, name: &Path, file: &File, metadata: &Metadata) -> Added {
        let size = metadata.len();
        let may_have_holes = self.holes == Holes::Kept && metadata.blocks() * BLOCK < size;
        let extents = may_have_holes.then(|| extents(file, size).ok()).flatten();
        let mut map = Vec::new();
        if let Some(extents) = &extents {
            if !std::mem::replace(&mut self.has_marker, true) {
                let mut marker = Header::new_gnu();
                marker.set_size(0);
                self.builder.append_data(&mut marker, SPARSE_MARKER, io::empty())?;
            }
            map = describe_extents(&mut header, extents, size);
        }
        let extents = extents.map_or_else(|| std::iter::once(0..size).collect(), VecDeque::from);
        let mut data = Padded { file, extents, error: None };
        self.builder.append_data(&mut header, name, map.as_slice().chain(&mut data))?;
        Ok(data.error.map_or(Ok(()), Err))
    }
}

/// The parts of a file that have data, in whole blocks. The last one is empty, and marks the end of the file.
fn extents(file: &File, size: u64) -> io::Result<Vec<Range<u64>>> {
    let (mut extents, mut end) = (Vec::new(), 0);
    while end < size {
        let data = match rustix::fs::seek(file, SeekFrom::Data(end)) {
            Ok(data) if data < size => data,
            Ok(_) | Err(Errno::NXIO) => break,
            Err(error) => return Err(error.into()),
        };
        let hole =
            if extents.len() < EXTENTS_MAX { rustix::fs::seek(file, SeekFrom::Hole(data))? } else { size };
        end = hole.max(data + 1).next_multiple_of(BLOCK).min(size);
        extents.push(data / BLOCK * BLOCK..end);
    }
    extents.push(size..size);
    Ok(extents)
}

/// Makes `header` that of a sparse file, and returns the blocks that continue its list of extents.
fn describe_extents(header: &mut Header, extents: &[Range<u64>], size: u64) -> Vec<u8> {
    header.set_entry_type(EntryType::GNUSparse);
    header.set_size(extents.iter().map(|extent| extent.end - extent.start).sum());
    let mut rest = extents.iter();
    let mut fill = |slots: &mut [GnuSparseHeader]| {
        for (slot, extent) in slots.iter_mut().zip(&mut rest) {
            slot.set_offset(extent.start);
            slot.set_length(extent.end - extent.start);
        }
        rest.len() > 0
    };
    let (mut blocks, mut continues) = (Vec::new(), false);
    if let Some(gnu) = header.as_gnu_mut() {
        continues = fill(&mut gnu.sparse);
        gnu.set_real_size(size);
        gnu.set_is_extended(continues);
    }
    while continues {
        let mut block = GnuExtSparseHeader::new();
        continues = fill(block.sparse_mut());
        block.set_is_extended(continues);
        blocks.extend(block.as_bytes());
    }
    blocks
}

/// Reads exactly the given parts of a file. After an error, it supplies zeros.
struct Padded<'a> {
    file: &'a File,
    extents: VecDeque<Range<u64>>,
    error: Option<io::Error>,
}

impl Read for Padded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.extents.front().is_some_and(Range::is_empty) {
            self.extents.pop_front();
        }
        let Some(extent) = self.extents.front_mut() else { return Ok(0) };
        let length = usize::try_from(extent.end - extent.start).unwrap_or(usize::MAX).min(buffer.len());
        let (part, _) = buffer.split_at_mut(length);
        self.error = self.error.take().or_else(|| self.file.read_exact_at(part, extent.start).err());
        if self.error.is_some() {
            part.fill(0);
        }
        extent.start += length as u64;
        Ok(length)
    }
}
