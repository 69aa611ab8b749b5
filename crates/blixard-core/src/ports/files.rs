//! Reads single files from the volumes in a snapshot or a backup.

use async_trait::async_trait;
use blixard_model::{VmId, VolumeName};
use serde::{Deserialize, Serialize};

use super::copies::{CopyError, RepositoryAccess};
use crate::data::state::SnapshotKey;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesQuery {
    pub source: FilesSource,
    pub volume: VolumeName,
    pub is_share: bool,
    /// The path in the volume's file system.
    pub path: String,
    pub extracts: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FilesSource {
    Snapshot(VmId, SnapshotKey),
    /// The whole ID.
    Backup(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEntry {
    pub name: String,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub size_bytes: u64,
    pub modified_at_ms: u64,
    pub link: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FilesPart {
    Entry(FileEntry),
    Archive(Vec<u8>),
}

/// It is called on a thread that may block, and returns whether more is wanted.
pub type FilesSink = Box<dyn FnMut(FilesPart) -> bool + Send>;

#[async_trait]
pub trait VolumeFiles: Send + Sync + 'static {
    /// Dropping the future ends the programs that it has started.
    async fn read_files(
        &self,
        query: FilesQuery,
        repository: Option<RepositoryAccess>,
        sink: FilesSink,
    ) -> Result<(), CopyError>;
}
