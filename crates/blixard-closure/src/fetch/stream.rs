//! Parses the NARs of one peer stream on a blocking thread, and passes them to the importer.

use std::io;

use tokio::sync::mpsc;

use crate::import::ImporterOrder;
use crate::import::client::{FrameWriter, Pipe};
use crate::nar::parse::{Chunk, NarStream, PiecesError, read_pieces};

/// Why the parsing of a peer's NAR stream ended.
#[derive(Debug)]
pub(super) enum StreamEnd {
    /// All data from the peer was read.
    Drained,
    /// The data is not a valid NAR.
    Malformed { path: u32, reason: String },
    /// The importer process closed its pipe.
    NoImporter,
}

pub(super) fn run(pipe: Pipe, stream_id: u8, chunks: mpsc::Receiver<Chunk>) -> StreamEnd {
    let mut stream = NarStream::new(chunks);
    let mut writer = FrameWriter::new(pipe, stream_id);
    pump(&mut stream, &mut writer).unwrap_or(StreamEnd::NoImporter)
}

fn pump(stream: &mut NarStream, writer: &mut FrameWriter) -> io::Result<StreamEnd> {
    while let Some(path) = stream.next_nar() {
        writer.put(ImporterOrder::Begin(path))?;
        match read_pieces(stream, |piece| writer.put(ImporterOrder::Piece(piece))) {
            Ok(()) => writer.put(ImporterOrder::End)?,
            Err(PiecesError::Sink(error)) => return Err(error),
            Err(PiecesError::Interrupted) => {
                writer.put(ImporterOrder::Abort)?;
                writer.flush()?;
                return Ok(StreamEnd::Drained);
            }
            Err(PiecesError::Malformed(error)) => {
                writer.put(ImporterOrder::Abort)?;
                writer.flush()?;
                return Ok(StreamEnd::Malformed { path, reason: error.to_string() });
            }
        }
        // Batch small store paths for the importer, but flush as soon as no data from the peer is waiting.
        if stream.is_idle() {
            writer.flush()?;
        }
    }
    writer.flush()?;
    Ok(StreamEnd::Drained)
}
