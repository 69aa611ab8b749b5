//! Parses a NAR stream into pieces. Untrusted bytes from peers are parsed here, in the daemon, never in the importer.

use std::io::{self, BufRead, Read};

use bytes::{Buf as _, Bytes};
use nix_archive::nar::{Error, Event, decode_events_reader};
use tokio::sync::mpsc;

/// Maximum bytes of file data in one parsed element of a NAR.
const DATA_MAX: usize = 128 << 10;

/// One element of a parsed NAR: a part of the file tree that it contains. The root's name is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Piece<'a> {
    /// The start of a directory in a NAR.
    Directory { name: &'a [u8] },
    /// The end of the innermost open directory in a NAR.
    Up,
    /// The start of a file in a NAR. The file's data follows.
    File { name: &'a [u8], executable: bool, size: u64 },
    /// The next bytes of the current file in a NAR.
    Data(&'a [u8]),
    /// A symbolic link in a NAR.
    Symlink { name: &'a [u8], target: &'a [u8] },
}

/// A NAR stream could not be parsed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PiecesError {
    #[error(transparent)]
    Malformed(Error),
    #[error("the NAR stream ended early")]
    Interrupted,
    /// The callback that receives the parsed parts of the NAR failed.
    #[error(transparent)]
    Sink(io::Error),
}

/// Reads one NAR to its end.
pub(crate) fn read_pieces(
    stream: &mut NarStream,
    mut sink: impl FnMut(Piece<'_>) -> io::Result<()>,
) -> Result<(), PiecesError> {
    let mut buffer = vec![0; DATA_MAX];
    let mut sink_error = None;
    let mut give = |piece: Piece<'_>| {
        sink(piece).map_err(|error| {
            let kind = error.kind();
            sink_error = Some(error);
            Error::Io(kind.into())
        })
    };
    let read = decode_events_reader(stream, |event| match event {
        Event::DirectoryStart { name } => give(Piece::Directory { name: name.unwrap_or_default() }),
        Event::DirectoryEnd { .. } => give(Piece::Up),
        Event::Symlink { name, target } => give(Piece::Symlink { name: name.unwrap_or_default(), target }),
        Event::Regular { name, executable, mut contents } => {
            let size = contents.size();
            give(Piece::File { name: name.unwrap_or_default(), executable, size })?;
            let mut left = size;
            while left > 0 {
                let want = usize::try_from(left).unwrap_or(usize::MAX).min(DATA_MAX);
                let part = buffer.get_mut(..want).unwrap_or_default();
                let read = contents.read(part)?;
                if read == 0 {
                    return Err(Error::UnexpectedEof);
                }
                give(Piece::Data(part.get(..read).unwrap_or_default()))?;
                left -= read as u64;
            }
            Ok(())
        }
    });
    match (read, sink_error) {
        (_, Some(error)) => Err(PiecesError::Sink(error)),
        (Ok(()), None) => Ok(()),
        (Err(_), None) if stream.interrupted => Err(PiecesError::Interrupted),
        (Err(error), None) => Err(PiecesError::Malformed(error)),
    }
}

/// The chunks of consecutive NARs from one peer.
#[derive(Debug)]
pub(crate) struct NarStream {
    chunks: mpsc::Receiver<Chunk>,
    now: Bytes,
    last: bool,
    interrupted: bool,
    path: u32,
}

#[derive(Debug)]
pub(crate) struct Chunk {
    /// Index of the store path in the closure's list of paths.
    pub(crate) path: u32,
    pub(crate) data: Bytes,
    /// Whether this is the NAR's last chunk.
    pub(crate) last: bool,
}

impl NarStream {
    pub(crate) fn new(chunks: mpsc::Receiver<Chunk>) -> Self {
        Self { chunks, now: Bytes::new(), last: true, interrupted: false, path: 0 }
    }

    /// Waits for the next NAR and returns its path index, or `None` at the end of the stream. The previous NAR must
    /// have been read completely.
    pub(crate) fn next_nar(&mut self) -> Option<u32> {
        self.last = false;
        self.now.clear();
        self.fill();
        (!self.interrupted).then_some(self.path)
    }

    /// Whether no received chunk of NAR data is waiting to be parsed.
    pub(crate) fn is_idle(&self) -> bool {
        self.chunks.is_empty()
    }

    fn fill(&mut self) {
        while self.now.is_empty() && !self.last && !self.interrupted {
            match self.chunks.blocking_recv() {
                Some(chunk) => (self.path, self.now, self.last) = (chunk.path, chunk.data, chunk.last),
                None => self.interrupted = true,
            }
        }
    }
}

impl BufRead for NarStream {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.fill();
        Ok(&self.now)
    }

    fn consume(&mut self, amount: usize) {
        self.now.advance(amount.min(self.now.len()));
    }
}

impl Read for NarStream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(into)?;
        self.consume(count);
        Ok(count)
    }
}
