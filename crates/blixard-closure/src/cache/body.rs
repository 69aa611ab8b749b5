//! The body of a NAR, which is packed while it is sent.

use std::io;

use axum::body::Body;
use blixard_model::PathRecord;
use bytes::{Buf as _, Bytes};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use super::range::Part;
use crate::nar;

/// Number of chunks that may wait for the network (1 MiB in total).
const CHUNKS_QUEUED: usize = 4;

/// Streams a byte range of a path's NAR. The packing thread ends when the body is dropped.
pub(super) fn packed(record: PathRecord, part: Part, permit: OwnedSemaphorePermit) -> Body {
    let (sender, chunks) = mpsc::channel::<io::Result<Bytes>>(CHUNKS_QUEUED);
    drop(tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let mut window = Window { skip: part.from, left: part.length };
        let packed = nar::pack(record.path.as_path(), |chunk, _| match window.cut(chunk) {
            Some(chunk) => sender.blocking_send(Ok(chunk)).map_err(|_| io::ErrorKind::BrokenPipe.into()),
            None if window.left == 0 => Err(io::ErrorKind::BrokenPipe.into()),
            None => Ok(()),
        });
        if let Err(error) = packed
            && window.left > 0
        {
            // The client sees a packing error as a truncated response body.
            let _ = sender.blocking_send(Err(error));
        }
    }));
    Body::from_stream(ReceiverStream::new(chunks))
}

/// The byte range of a stream that remains to be sent.
struct Window {
    skip: u64,
    left: u64,
}

impl Window {
    /// Returns the part of the response's next chunk that is within the requested byte range, if any.
    fn cut(&mut self, mut chunk: Bytes) -> Option<Bytes> {
        let skipped = usize::try_from(self.skip).unwrap_or(usize::MAX).min(chunk.len());
        chunk.advance(skipped);
        self.skip -= skipped as u64;
        chunk.truncate(usize::try_from(self.left).unwrap_or(usize::MAX));
        self.left -= chunk.len() as u64;
        (!chunk.is_empty()).then_some(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_spans_chunks() {
        let mut window = Window { skip: 3, left: 4 };
        let chunks = ["ab", "cdef", "ghij", "k"].map(|chunk| Bytes::from_static(chunk.as_bytes()));
        let cut: Vec<u8> = chunks.into_iter().filter_map(|chunk| window.cut(chunk)).flatten().collect();
        assert_eq!(cut, b"defg");
        assert_eq!(window.left, 0);
    }
}
