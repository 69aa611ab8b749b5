//! Rebuilds one file from front to back, so that it needs no temporary copy.
//!
//! ```text
//! hashes of a segment ─▶ look up in the base ─▶ request the missing blocks ─▶ merge on a blocking thread
//! ```

use std::io;
use std::ops::Range;

use blixard_core::store::delta::{BLOCK_BYTES, BLOCKS_PER_REQUEST, Batch, HASHES_PER_REQUEST, batches};
use blixard_proto::v1::block_request::{Blocks, Hashes, Request};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::mpsc;

use super::{Base, DeltaError, Pool, RemoteFile};

/// Requests for hashes that are in flight at once.
const SEGMENTS_AHEAD: usize = 4;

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
    pool: &Pool,
    file: RemoteFile,
    base: Option<&Base>,
    parts: mpsc::Sender<Part>,
) -> Result<(), DeltaError> {
    let mut fetched = stream::iter(segments(block_count(file.size)?))
        .map(|segment| plan(pool, file, base, segment))
        .buffered(SEGMENTS_AHEAD)
        .map_ok(|batches| stream::iter(batches).map(Ok))
        .try_flatten()
        .map_ok(|batch| fetch(pool, file, batch))
        .try_buffered(pool.capacity)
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

async fn fetch(pool: &Pool, file: RemoteFile, Batch { sources, missing }: Batch) -> Result<Part, DeltaError> {
    if missing.is_empty() {
        return Ok(Part { sources, fetched: Bytes::new() });
    }
    let response =
        pool.call(file.path, Request::Blocks(Blocks { numbers: missing, compress: false })).await?;
    Ok(Part { sources, fetched: response.data })
}

/// Passes the file's contents to `sink`. This blocks.
pub(super) fn assemble(
    size: u64,
    base: Option<&Base>,
    mut parts: mpsc::Receiver<Part>,
    mut sink: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let (mut left, mut buffer) = (size, Vec::new());
    while left > 0 {
        let Part { sources, fetched } = parts.blocking_recv().ok_or(io::ErrorKind::UnexpectedEof)?;
        let mut fetched = fetched.as_ref();
        let runs = sources.chunk_by(|one, next| one.is_some() == next.is_some());
        for run in runs.flat_map(|run| run.chunks(BLOCKS_PER_REQUEST)) {
            let data =
                if let Some((base, numbers)) = base.zip(run.iter().copied().collect::<Option<Vec<u32>>>()) {
                    buffer.clear();
                    base.file.read(&numbers, &mut buffer)?;
                    &buffer
                } else {
                    fetched.split_off(..run.len() * BLOCK_BYTES).ok_or(io::ErrorKind::UnexpectedEof)?
                };
            let unpadded = usize::try_from(left).ok().and_then(|left| data.get(..left)).unwrap_or(data);
            sink(unpadded)?;
            left -= unpadded.len() as u64;
        }
    }
    Ok(())
}
