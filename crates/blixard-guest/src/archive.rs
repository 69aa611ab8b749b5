//! Copies a file or directory as a tar archive whose root is named `item`.
//!
//! The archive may come from an untrusted guest. It is unpacked in a private directory beside its destination, and
//! renamed into place once it is complete.

use std::cell::Cell;
use std::fs::Permissions;
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

use bytes::{Buf as _, Bytes};
use tar::EntryType;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::wire::CHUNK_MAX;

const ROOT: &str = "item";
const CHUNKS_QUEUED: usize = 4;
/// Maximum bytes between the contents of two files. The tar library holds extended headers in memory.
const HEADERS_MAX: u64 = 1 << 20;

/// An archive that is being read from the file system.
pub struct Packing {
    chunks: mpsc::Receiver<Bytes>,
    task: Option<JoinHandle<io::Result<()>>>,
}

/// Starts to archive a file or directory. Symbolic links inside a directory are copied, not followed.
pub fn pack(path: PathBuf) -> Packing {
    let (sender, chunks) = mpsc::channel(CHUNKS_QUEUED);
    let writer = BufWriter::with_capacity(CHUNK_MAX, ChunkWriter(sender));
    Packing { chunks, task: Some(tokio::task::spawn_blocking(move || write_archive(&path, writer))) }
}

impl Packing {
    /// The next chunk of at most [`CHUNK_MAX`] bytes, or `None` once the archive is complete.
    pub async fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        if let Some(chunk) = self.chunks.recv().await {
            return Ok(Some(chunk));
        }
        if let Some(task) = &mut self.task {
            let result = task.await;
            self.task = None;
            result??;
        }
        Ok(None)
    }
}

/// An archive that is being written to the file system. Dropping it before [`Self::finish`] discards the copy.
pub struct Unpacking {
    /// `None` marks the end of the archive.
    chunks: mpsc::Sender<Option<Bytes>>,
    task: JoinHandle<io::Result<PathBuf>>,
}

/// Starts to unpack an archive as `target`, or as `target/name` if `target` is a directory. An existing file is
/// replaced, but a directory with contents is not.
pub fn unpack(target: PathBuf, name: String) -> Unpacking {
    let (chunks, receiver) = mpsc::channel(CHUNKS_QUEUED);
    let reader = ChunkReader { chunks: receiver, current: Some(Bytes::new()) };
    Unpacking { chunks, task: tokio::task::spawn_blocking(move || read_archive(reader, &target, &name)) }
}

impl Unpacking {
    /// Adds a chunk. Returns false if unpacking has failed, in which case [`Self::finish`] returns the cause.
    pub async fn write(&self, chunk: Bytes) -> bool {
        self.chunks.send(Some(chunk)).await.is_ok()
    }

    /// Ends the archive, and returns the path of the copy.
    pub async fn finish(self) -> io::Result<PathBuf> {
        // If this fails, the task has failed and returns the cause.
        let _ = self.chunks.send(None).await;
        self.task.await?
    }

    /// Discards the copy, and waits until its temporary files are removed.
    pub async fn discard(self) {
        drop(self.chunks);
        let _ = self.task.await;
    }
}

fn write_archive(path: &Path, writer: impl Write) -> io::Result<()> {
    let path = path.canonicalize()?;
    let mut builder = tar::Builder::new(writer);
    builder.follow_symlinks(false);
    builder.sparse(false);
    let metadata = path.metadata()?;
    if metadata.is_dir() {
        builder.append_dir_all(ROOT, &path)?;
    } else if metadata.is_file() && metadata.len() > 0 {
        builder.append_path_with_name(&path, ROOT)?;
    } else if metadata.is_file() {
        // Files in /proc have contents although their size is 0.
        let mut contents = Vec::new();
        std::fs::File::open(&path)?.take(1 << 20).read_to_end(&mut contents)?;
        let mut header = tar::Header::new_gnu();
        header.set_metadata(&metadata);
        header.set_size(contents.len() as u64);
        builder.append_data(&mut header, ROOT, contents.as_slice())?;
    } else {
        return Err(io::Error::other("it is neither a file nor a directory"));
    }
    builder.into_inner()?.flush()
}

/// Unpacks an archive from a blocking reader, as [`unpack`] describes.
pub fn read_archive(reader: impl Read, target: &Path, name: &str) -> io::Result<PathBuf> {
    let destination = destination(target, name)?;
    let parent = destination.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    parent.metadata()?;
    let staging = tempfile::Builder::new().prefix(".blixard-cp-").tempdir_in(parent)?;
    let allowance = Cell::new(HEADERS_MAX);
    let mut archive = tar::Archive::new(Limited { reader, allowance: &allowance });
    for entry in archive.entries()? {
        let mut entry = entry?;
        allowance.set(u64::MAX);
        let (path, kind) = (entry.path()?.into_owned(), entry.header().entry_type());
        let is_inside =
            path.starts_with(ROOT) && path.components().all(|part| matches!(part, Component::Normal(_)));
        let is_copied = matches!(kind, EntryType::Regular | EntryType::Directory)
            || (kind == EntryType::Symlink && path != Path::new(ROOT));
        if !is_inside {
            return Err(io::Error::other("the archive has a path outside the copy"));
        }
        // Devices, sockets, pipes and hard links are skipped. Owners and setuid bits are not applied.
        if is_copied && entry.unpack_in(staging.path())? && kind == EntryType::Directory {
            keep_writable(&staging.path().join(path))?;
        }
        allowance.set(HEADERS_MAX);
    }
    // An archive that was cut off between two entries looks complete, so wait for its explicit end.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    let item = staging.path().join(ROOT);
    item.symlink_metadata().map_err(|_| io::Error::other("the archive is empty"))?;
    std::fs::rename(item, &destination).map_err(|error| {
        if !destination.is_dir() {
            return error;
        }
        let path = destination.display();
        io::Error::other(format!("the directory {path} already exists; remove it, or choose another target"))
    })?;
    Ok(destination)
}

fn destination(target: &Path, name: &str) -> io::Result<PathBuf> {
    if !target.is_dir() {
        return Ok(target.to_owned());
    }
    if Path::new(name).file_name().is_none_or(|file| file != name) {
        return Err(io::Error::other("the target is a directory, and the source has no file name"));
    }
    Ok(target.join(name))
}

/// Lets the owner write to a directory, so that its entries can be unpacked.
fn keep_writable(directory: &Path) -> io::Result<()> {
    let metadata = directory.symlink_metadata()?;
    if !metadata.is_dir() {
        return Ok(());
    }
    std::fs::set_permissions(directory, Permissions::from_mode(metadata.permissions().mode() | 0o700))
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

struct ChunkWriter(mpsc::Sender<Bytes>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = bytes.get(..CHUNK_MAX).unwrap_or(bytes);
        self.0.blocking_send(Bytes::copy_from_slice(chunk)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct ChunkReader {
    chunks: mpsc::Receiver<Option<Bytes>>,
    /// The unread part of the latest chunk, or `None` after the end of the archive.
    current: Option<Bytes>,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.as_ref().is_some_and(Bytes::is_empty) {
            let next = self.chunks.blocking_recv();
            self.current = next.ok_or_else(|| io::Error::other("the copy was interrupted"))?;
        }
        self.current.as_mut().map_or(Ok(0), |chunk| chunk.reader().read(buffer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn chunks_of(path: &Path) -> Vec<Bytes> {
        let (mut packing, mut chunks) = (pack(path.to_owned()), Vec::new());
        while let Some(chunk) = packing.next_chunk().await.unwrap() {
            chunks.push(chunk);
        }
        chunks
    }

    #[tokio::test]
    async fn directory_is_copied_only_when_archive_is_finished() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::write(from.path().join("big"), vec![7; 200_000]).unwrap();
        std::os::unix::fs::symlink("big", from.path().join("link")).unwrap();
        for is_finished in [false, true] {
            let unpacking = unpack(to.path().to_owned(), "copy".to_owned());
            for chunk in chunks_of(from.path()).await {
                assert!(unpacking.write(chunk).await);
            }
            if is_finished {
                unpacking.finish().await.unwrap();
            } else {
                unpacking.discard().await;
            }
            assert_eq!(std::fs::read_dir(to.path()).unwrap().count(), usize::from(is_finished));
        }
        assert_eq!(std::fs::read(to.path().join("copy/link")).unwrap(), vec![7; 200_000]);
    }

    /// An archive of empty entries, each with its path and its link target if it is a symbolic link.
    fn crafted(entries: &[(&str, Option<&Path>)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, link) in entries {
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_mode(0o4755);
            header.set_size(0);
            if let Some(link) = link {
                header.set_entry_type(EntryType::Symlink);
                header.set_link_name(link).unwrap();
            }
            header.set_cksum();
            builder.append(&header, io::empty()).unwrap();
        }
        builder.into_inner().unwrap()
    }

    #[test]
    fn archive_cannot_write_outside_its_target() {
        let dir = tempfile::tempdir().unwrap();
        let absolute = format!("{}/evil", dir.path().display());
        for entries in [
            &[("item/../../evil", None)][..],
            &[(absolute.as_str(), None)],
            &[("other", None)],
            &[("item", Some(dir.path()))],
            &[("item/link", Some(dir.path())), ("item/link/evil", None)],
        ] {
            assert!(read_archive(crafted(entries).as_slice(), dir.path(), "copy").is_err(), "{entries:?}");
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "{entries:?}");
        }
    }

    #[test]
    fn existing_directory_is_kept_and_named() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("copy/kept")).unwrap();
        let error = read_archive(crafted(&[("item", None)]).as_slice(), dir.path(), "copy").unwrap_err();
        assert!(error.to_string().contains("/copy already exists; remove it"), "{error}");
        assert!(dir.path().join("copy/kept").is_dir());
    }

    #[test]
    fn setuid_bit_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let copy = read_archive(crafted(&[("item", None)]).as_slice(), dir.path(), "copy").unwrap();
        assert_eq!(copy.metadata().unwrap().permissions().mode() & 0o7777, 0o755);
    }
}
