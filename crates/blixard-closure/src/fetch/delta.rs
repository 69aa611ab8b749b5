//! Fetches a closure's large files in blocks, from all peers at once, and reuses the blocks of a local base file.
//!
//! The importer checks each result against its NAR hash. After any failure, the remaining paths are left to the
//! transfer of whole NARs, in which a peer that sends wrong data can be identified.

mod pool;
mod rebuild;
mod relay;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blixard_api::v1::block_request::{Describe, Request};
use blixard_core::ports::closure::{FetchError, FetchProgress};
use blixard_core::ports::nix::NixStore;
use blixard_core::store::delta::{BASE_BLOCKS_MAX, BaseIndex, FILE_BYTES_MIN, base_paths, base_runners};
use blixard_core::store::transfer::{PathIndex, PeerIndex};
use blixard_model::{NodeId, PathRecord, VmId};
use futures_util::future::try_join_all;
use pool::{ClosurePeers, Pool};
use relay::Sources;
use tokio::sync::mpsc;

use self::rebuild::{block_count, segments};
use super::session::{FetchSession, unexpected};
use crate::block_file::BlockFile;
use crate::import::client::{FrameWriter, Import};
use crate::import::{Answer, BLOCKS_STREAM, ImporterOrder};
use crate::nar::parse::Piece;

/// A file's NAR is at most this many bytes larger than the file.
const NAR_OVERHEAD_MAX: u64 = 160;

#[derive(Debug, thiserror::Error)]
enum DeltaError {
    #[error("the peers failed, or one of them does not serve blocks")]
    NoPeers,
    #[error("a peer sent invalid data: {0}")]
    Invalid(String),
    #[error("cannot rebuild the file: {0}")]
    Local(#[from] io::Error),
    #[error(transparent)]
    Importer(FetchError),
}

#[derive(Debug, Clone, Copy)]
struct RemoteFile {
    path: PathIndex,
    size: u64,
    executable: bool,
}

pub(super) struct Delta<'a> {
    pub(super) session: &'a FetchSession,
    pub(super) store: &'a dyn NixStore,
    pub(super) vm: &'a VmId,
    pub(super) nodes: &'a [NodeId],
    pub(super) progress: &'a FetchProgress,
    pub(super) relays: bool,
}

impl Delta<'_> {
    /// Imports the large files among the missing paths. Fails only if the importer does.
    pub(super) async fn run(
        &self,
        import: &mut Import,
        missing: &[(PathIndex, u64)],
    ) -> Result<(), FetchError> {
        let large: Vec<_> =
            missing.iter().filter(|(_, size)| *size >= FILE_BYTES_MIN).map(|(path, _)| *path).collect();
        if large.is_empty() {
            return Ok(());
        }
        match self.fetch_files(import, large).await {
            Err(DeltaError::Importer(error)) => return Err(error),
            Err(error) => {
                tracing::warn!(vm = %self.vm, %error, "cannot fetch in blocks; fetching whole paths");
            }
            Ok(()) => {}
        }
        Ok(())
    }

    async fn fetch_files(&self, import: &mut Import, paths: Vec<PathIndex>) -> Result<(), DeltaError> {
        let FetchSession { closure, access, throttle, limits, .. } = self.session;
        let link = ClosurePeers {
            closure: closure.clone(),
            access: Arc::clone(access),
            throttle: throttle.clone(),
            is_relay: false,
        };
        let pool = Pool::start(link, self.nodes, limits.block_requests());
        let described =
            try_join_all(paths.iter().map(|&path| pool.call(path, Request::Describe(Describe {})))).await?;
        for (path, described) in paths.into_iter().zip(described) {
            let Some((size, record)) = described.file_size.zip(self.session.record(path)) else { continue };
            if record.nar_size.abs_diff(size) > NAR_OVERHEAD_MAX {
                return Err(DeltaError::Invalid(format!("{} does not have {size} bytes", record.path)));
            }
            let file = RemoteFile { path, size, executable: described.executable };
            self.fetch_file(&pool, import, file, record).await?;
            self.session.transfer().landed(PeerIndex(BLOCKS_STREAM.into()), path);
            (self.progress)(self.session.transfer().progress());
        }
        Ok(())
    }

    async fn fetch_file(
        &self,
        pool: &Pool,
        import: &mut Import,
        file: RemoteFile,
        record: &PathRecord,
    ) -> Result<(), DeltaError> {
        let base = Base::find(self.store, self.vm, record).await.map(Arc::new);
        let relay = if self.relays { pool.offer_relay(file.path).await? } else { None };
        let sources = Sources::new(pool, relay);
        let (parts, queue) = mpsc::channel(1);
        let (mut writer, source) = (FrameWriter::new(import.pipe.clone(), BLOCKS_STREAM), base.clone());
        let writing = tokio::task::spawn_blocking(move || {
            writer.put(ImporterOrder::Begin(file.path))?;
            writer.put(ImporterOrder::Piece(Piece::File {
                name: b"",
                executable: file.executable,
                size: file.size,
            }))?;
            let written = rebuild::assemble(file.size, source.as_deref(), queue, |order| writer.put(order));
            writer.put(if written.is_ok() { ImporterOrder::End } else { ImporterOrder::Abort })?;
            writer.flush().and(written)
        });
        let before = sources.received_bytes();
        let downloaded = rebuild::download(&sources, file, base.as_deref(), parts).await;
        let written = writing.await.map_err(io::Error::other)?;
        downloaded?;
        // If the importer has exited, its last response has the cause.
        if let Some(error) = written.err().filter(|error| error.kind() != io::ErrorKind::BrokenPipe) {
            return Err(error.into());
        }
        match import.answers.recv().await {
            Some(Answer::Landed { .. }) => {}
            Some(Answer::Refused { reason, .. }) => return Err(DeltaError::Invalid(reason)),
            other => return Err(DeltaError::Importer(unexpected(other))),
        }
        let (received_bytes, base) =
            (sources.received_bytes() - before, base.as_ref().map(|base| base.path.display().to_string()));
        tracing::info!(path = %record.path, bytes = file.size, received_bytes, base, relay = relay.map(|node| node.0), "fetched a file in blocks");
        Ok(())
    }
}

struct Base {
    path: PathBuf,
    file: BlockFile,
    index: BaseIndex,
}

impl Base {
    /// A base is optional, so a candidate that cannot be read is skipped.
    async fn find(store: &dyn NixStore, vm: &VmId, wanted: &PathRecord) -> Option<Self> {
        for runner in base_runners(vm, store.roots().await.ok()?) {
            let Ok(closure) = store.closure(runner).await else { continue };
            let paths = base_paths(wanted, &closure);
            let first_file = move || paths.iter().find_map(|path| Self::open(path.as_path()).ok()?);
            if let Ok(Some(base)) = tokio::task::spawn_blocking(first_file).await {
                return Some(base);
            }
        }
        None
    }

    /// The index is never stored, so a block that was corrupted on disk only fails to match.
    fn open(path: &Path) -> io::Result<Option<Self>> {
        let Some(file) = BlockFile::open(path)? else { return Ok(None) };
        let blocks = block_count(file.size)?.min(BASE_BLOCKS_MAX);
        let mut entries = Vec::with_capacity(blocks as usize);
        for segment in segments(blocks) {
            entries.extend(file.hashes(segment.clone())?.into_iter().map(u64::to_le_bytes).zip(segment));
        }
        Ok(Some(Self { path: path.to_owned(), file, index: BaseIndex::new(entries) }))
    }
}
