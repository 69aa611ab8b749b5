//! Rebuilds one file from front to back, so that it needs no temporary copy.
//!
//! ```text
//! hashes of a segment ─▶ look up in the base ─▶ request the missing blocks ─▶ merge on a blocking thread
//! ```

use std::io;
use std::ops::Range;

use blixard_api::v1::block_request::{Hashes, Request};
use blixard_core::store::delta::{BLOCK_BYTES, BLOCKS_PER_REQUEST, Batch, HASHES_PER_REQUEST, batches};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::mpsc;

use super::{Base, DeltaError, Pool, RemoteFile, Sources};
use crate::import::{Extent, ImporterOrder};
use crate::nar::parse::Piece;

/// Requests for hashes that are in flight at once.
const SEGMENTS_AHEAD: usize = 4;
/// Shorter runs of the base are written as data, because sharing them would fragment the file.
const SHARED_BLOCKS_MIN: usize = 8;

/// A batch with the data of its missing blocks.
pub(super) struct Part {
    sources: Vec<Option<u32>>,
    fetched: Bytes,
}

pub(super) fn block_count(size: u64) -> io::Result<u32> {
    u32::try_from(size.div_ceil(BLOCK_BYTES as u64)).map_err(|_| io::ErrorKind::FileTooLarge.into())
}

pub(super) fn segments(blocks: u32) -> impl Iterator<Item = Range<u32>> {
    let segment = move |first: u32| first..first.saturating_add(HASHES_PER_REQUEST).min(blocks);
    (0..blocks).step_by(HASHES_PER_REQUEST as usize).map(segment)
}

/// Sends the file's parts in order, until all are sent or their receiver has failed.
pub(super) async fn download(
    peers: &Sources<'_>,
    file: RemoteFile,
    base: Option<&Base>,
    parts: mpsc::Sender<Part>,
) -> Result<(), DeltaError> {
    let mut fetched = stream::iter(segments(block_count(file.size)?))
        .map(|segment| plan(peers.complete, file, base, segment))
        .buffered(SEGMENTS_AHEAD)
        .map_ok(|batches| stream::iter(batches).map(Ok))
        .try_flatten()
        .map_ok(|batch| fetch(peers, file, batch))
        .try_buffered(peers.complete.capacity)
        .boxed();
    while let Some(part) = fetched.try_next().await? {
        if parts.send(part).await.is_err() {
            break;
        }
    }
    Ok(())
}

async fn plan(
    pool: &Pool,
    file: RemoteFile,
    base: Option<&Base>,
    segment: Range<u32>,
) -> Result<Vec<Batch>, DeltaError> {
    let (first, count) = (segment.start, segment.end - segment.start);
    let Some(base) = base else { return Ok(batches(first, segment.map(|_| None))) };
    let hashes = pool.call(file.path, Request::Hashes(Hashes { first, count })).await?.hashes;
    Ok(batches(first, hashes.into_iter().map(|hash| base.index.find(hash))))
}

async fn fetch(
    peers: &Sources<'_>,
    file: RemoteFile,
    Batch { sources, missing }: Batch,
) -> Result<Part, DeltaError> {
    if missing.is_empty() {
        return Ok(Part { sources, fetched: Bytes::new() });
    }
    Ok(Part { sources, fetched: peers.blocks(file.path, missing).await? })
}

/// Passes the file's contents to `sink`, as data and as extents of the base. This blocks.
pub(super) fn assemble(
    size: u64,
    base: Option<&Base>,
    mut parts: mpsc::Receiver<Part>,
    mut sink: impl FnMut(ImporterOrder<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let (mut left, mut buffer) = (size, Vec::new());
    while left > 0 {
        let Part { sources, fetched } = parts.blocking_recv().ok_or(io::ErrorKind::UnexpectedEof)?;
        let mut fetched = fetched.as_ref();
        for run in sources.chunk_by(|source, next| source.map(|number| number + 1) == *next) {
            let length = left.min((run.len() * BLOCK_BYTES) as u64);
            if let Some(extent) = base.and_then(|base| extent(base, run, length)) {
                sink(ImporterOrder::Copy(extent))?;
                left -= length;
                continue;
            }
            for run in run.chunks(BLOCKS_PER_REQUEST) {
                let data = if let Some((base, numbers)) =
                    base.zip(run.iter().copied().collect::<Option<Vec<u32>>>())
                {
                    buffer.clear();
                    base.file.read(&numbers, &mut buffer)?;
                    &buffer
                } else {
                    fetched.split_off(..run.len() * BLOCK_BYTES).ok_or(io::ErrorKind::UnexpectedEof)?
                };
                let unpadded = usize::try_from(left).ok().and_then(|left| data.get(..left)).unwrap_or(data);
                sink(ImporterOrder::Piece(Piece::Data(unpadded)))?;
                left -= unpadded.len() as u64;
            }
        }
    }
    Ok(())
}

/// A run of consecutive blocks as an extent, unless it is short or includes the padding of the base's last block.
fn extent<'a>(base: &'a Base, run: &[Option<u32>], length: u64) -> Option<Extent<'a>> {
    let offset = u64::from((*run.first()?)?) * BLOCK_BYTES as u64;
    let extent = Extent { basename: base.path.file_name()?.as_encoded_bytes(), offset, length };
    (run.len() >= SHARED_BLOCKS_MIN && offset + length <= base.file.size).then_some(extent)
}
