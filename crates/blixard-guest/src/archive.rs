//! Copies a file or directory as a tar archive whose root is named `item`.
//!
//! This module connects the blocking code in [`pack`] and [`unpack`] to an asynchronous stream of chunks.

mod pack;
#[cfg(test)]
mod tests;
mod unpack;

use std::io::{self, BufWriter, Read, Write};
use std::path::PathBuf;

use bytes::{Buf as _, Bytes};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::wire::CHUNK_MAX;
pub use unpack::{Destination, read_archive};

const ROOT: &str = "item";
/// An empty entry with this name precedes the first sparse file. Older versions would skip that file without an error,
/// but they reject this entry with [`OUTSIDE_ERROR`].
const SPARSE_MARKER: &str = "sparse";
/// The error for an entry that is not below the root. Deployed agents send this text, so it must not change.
pub const OUTSIDE_ERROR: &str = "the archive has a path outside the copy";
/// The exit code of a copy whose archive is valid, but lacks the data of a file.
pub const EXIT_INCOMPLETE: u8 = 3;
const CHUNKS_QUEUED: usize = 4;

/// How the holes of sparse files are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holes {
    /// In the sparse format of GNU tar.
    Kept,
    /// As zeros, which every version can unpack.
    Filled,
}

/// A file that was skipped, or that changed during the copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    pub text: String,
    /// Whether the copy lacks data of a regular file.
    pub is_loss: bool,
}

/// The next part of an archive that is being read.
#[derive(Debug)]
pub enum Part {
    /// At most [`CHUNK_MAX`] bytes.
    Chunk(Bytes),
    Note(Note),
}

/// An archive that is being read from the file system.
pub struct Packing {
    parts: mpsc::Receiver<Part>,
    task: Option<JoinHandle<io::Result<()>>>,
}

/// Starts to archive a file or directory. Symbolic links inside a directory are copied, not followed.
pub fn pack(path: PathBuf, holes: Holes) -> Packing {
    let (sender, parts) = mpsc::channel(CHUNKS_QUEUED);
    let writer = BufWriter::with_capacity(CHUNK_MAX, ChunkWriter(sender.clone()));
    let mut report = move |note| drop(sender.blocking_send(Part::Note(note)));
    let task = tokio::task::spawn_blocking(move || pack::write_archive(&path, holes, writer, &mut report));
    Packing { parts, task: Some(task) }
}

impl Packing {
    /// The next part, or `None` once the archive is complete.
    pub async fn next_part(&mut self) -> io::Result<Option<Part>> {
        if let Some(part) = self.parts.recv().await {
            return Ok(Some(part));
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
    task: JoinHandle<io::Result<Vec<Note>>>,
}

/// Starts to unpack an archive.
pub fn unpack(destination: Destination) -> Unpacking {
    let (chunks, receiver) = mpsc::channel(CHUNKS_QUEUED);
    let reader = ChunkReader { chunks: receiver, current: Some(Bytes::new()) };
    Unpacking { chunks, task: tokio::task::spawn_blocking(move || read_archive(reader, destination)) }
}

impl Unpacking {
    /// Adds a chunk. Returns false if unpacking has failed, in which case [`Self::finish`] returns the cause.
    pub async fn write(&self, chunk: Bytes) -> bool {
        self.chunks.send(Some(chunk)).await.is_ok()
    }

    /// Ends the archive, and returns the entries that were skipped.
    pub async fn finish(self) -> io::Result<Vec<Note>> {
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

struct ChunkWriter(mpsc::Sender<Part>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = bytes.get(..CHUNK_MAX).unwrap_or(bytes);
        self.0
            .blocking_send(Part::Chunk(Bytes::copy_from_slice(chunk)))
            .map_err(|_| io::ErrorKind::BrokenPipe)?;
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
