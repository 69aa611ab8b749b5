//! Finds and indexes the local file from which a new one is rebuilt.

use std::io;
use std::path::{Path, PathBuf};

use blixard_core::ports::nix::NixStore;
use blixard_core::store::delta::{BASE_BLOCKS_MAX, BaseIndex, base_paths, base_runners};
use blixard_model::{PathRecord, VmId};

use super::rebuild::{block_count, segments};
use crate::block_file::BlockFile;

pub(super) struct Base {
    pub(super) path: PathBuf,
    pub(super) file: BlockFile,
    pub(super) index: BaseIndex,
}

impl Base {
    /// A base is optional, so a candidate that cannot be read is skipped.
    pub(super) async fn find(store: &dyn NixStore, vm: &VmId, wanted: &PathRecord) -> Option<Self> {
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
    pub(super) fn open(path: &Path) -> io::Result<Option<Self>> {
        let Some(file) = BlockFile::open(path)? else { return Ok(None) };
        let blocks = block_count(file.size)?.min(BASE_BLOCKS_MAX);
        let mut entries = Vec::with_capacity(blocks as usize);
        for segment in segments(blocks) {
            entries.extend(file.hashes(segment.clone())?.into_iter().map(u64::to_le_bytes).zip(segment));
        }
        Ok(Some(Self { path: path.to_owned(), file, index: BaseIndex::new(entries) }))
    }
}
