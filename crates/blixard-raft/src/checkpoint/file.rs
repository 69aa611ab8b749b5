//! Writes one checkpoint atomically as a redb database, and reads it back.
//!
//! redb has a checksum for every page, and all are verified before anything is read.

use std::path::Path;

use redb::{ReadableDatabase as _, ReadableTable as _, TableDefinition};

use super::{CheckpointError, VERSION};
use crate::database::{self, guarded};
use crate::disk::DiskFile;
use crate::files::Files;
use crate::json;
use crate::types::SnapshotMeta;

/// The checkpoint's metadata table. It has one row: the format version, and a JSON header with the last log ID and the
/// membership.
const META: TableDefinition<'_, u8, &[u8]> = TableDefinition::new("meta");
/// The database table that holds the replicated state, in numbered chunks.
const STATE: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("state");
/// Size in bytes of one stored chunk of the state. It is just below a power of two, because redb rounds a row up to a
/// power of two.
const CHUNK_BYTES: usize = 256 * 1024 - 64;
/// The file extension of a checkpoint that is still being written.
pub(super) const TEMPORARY: &str = "tmp";

/// Upper bound for how much larger a checkpoint's database is than the state in it: the rest of the last chunk, and a
/// few pages.
pub(super) const OVERHEAD_BYTES: u64 = 1 << 20;

/// Fails unless the file system of `path` has `needed` bytes free.
pub(super) fn check_free_space(files: &dyn Files, path: &Path, needed: u64) -> Result<(), CheckpointError> {
    match files.room(path.parent().unwrap_or(Path::new("."))) {
        Ok(free) if free >= needed => Ok(()),
        Ok(free) => Err(CheckpointError::DiskFull { path: path.to_owned(), needed, free }),
        Err(source) => Err(CheckpointError::Write { path: path.to_owned(), source }),
    }
}

/// Writes a checkpoint atomically and durably. On failure, the temporary file is removed.
pub(super) fn write(
    files: &dyn Files,
    path: &Path,
    meta: &SnapshotMeta,
    state: &[u8],
) -> Result<(), CheckpointError> {
    let failed = |source| CheckpointError::Write { path: path.to_owned(), source };
    let header = json::encode_header(meta).map_err(|error| failed(error.into()))?;
    let directory = path.parent().unwrap_or(Path::new("."));
    let temporary = path.with_extension(TEMPORARY);
    let write = || {
        let mut file = files.create(&temporary).map_err(failed)?;
        guarded(|| fill(files.open_at_offsets(&temporary)?, VERSION, &header, state))
            .map_err(|source| CheckpointError::Database { path: path.to_owned(), source })?;
        file.sync().and_then(|()| files.rename(&temporary, path)).map_err(failed)
    };
    // If the write fails, remove the temporary file now to free its space. If that fails too, the next start removes
    // the file.
    write().inspect_err(|_| drop(files.remove(&temporary)))?;
    let synced = files.sync_directory(directory);
    synced.map_err(|source| CheckpointError::Directory { path: directory.to_owned(), source })
}

pub(super) fn fill(
    file: Box<dyn DiskFile>,
    version: u8,
    header: &[u8],
    state: &[u8],
) -> Result<(), redb::Error> {
    let database = database::open(file)?;
    let transaction = database.begin_write()?;
    transaction.open_table(META)?.insert(version, header)?;
    let mut chunks = transaction.open_table(STATE)?;
    for (number, chunk) in (0..).zip(state.chunks(CHUNK_BYTES)) {
        chunks.insert(number, chunk)?;
    }
    drop(chunks);
    transaction.commit()?;
    Ok(database.close()?)
}

/// Reads and verifies a checkpoint.
pub(super) fn read(files: &dyn Files, path: &Path) -> Result<(SnapshotMeta, Vec<u8>), CheckpointError> {
    let mut state = Vec::new();
    let found = guarded(|| {
        let database = database::open_to_read(files.open_at_offsets(path)?)?;
        let transaction = database.begin_read()?;
        let meta = match transaction.open_table(META) {
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
            meta => meta?.first()?.map(|(version, header)| (version.value(), header.value().to_vec())),
        };
        if let Some((VERSION, _)) = meta {
            for chunk in transaction.open_table(STATE)?.iter()? {
                state.extend_from_slice(chunk?.1.value());
            }
        }
        Ok(meta)
    });
    let path = path.to_owned();
    match found {
        Ok(Some((VERSION, header))) => match json::decode_header(&header) {
            Ok(meta) => Ok((meta, state)),
            Err(source) => Err(CheckpointError::Header { path, source }),
        },
        Ok(Some((found, _))) => Err(CheckpointError::Version { path, found }),
        Ok(None) => Err(CheckpointError::Foreign { path }),
        Err(source) => Err(CheckpointError::Database { path, source }),
    }
}
