//! Stores the journals of guests on their host, so that they outlive the guests.
//!
//! Each VM has two files with one JSON record per line: `TENANT/NAME.jsonl`, and the older `TENANT/NAME.jsonl.1`.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use blixard_guest::wire::{JOURNAL_TEXT_MAX, JournalEntry};
use blixard_model::VmId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::fs::File;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::broadcast;
use tokio::task::spawn_blocking;

/// The size at which a journal file replaces the older one.
const FILE_MAX: u64 = 4 << 20;
/// How long a journal file is kept after its last entry.
const RETENTION: Duration = Duration::from_hours(30 * 24);
/// How many entries a reader that follows a journal may fall behind.
const FOLLOWER_LAG_MAX: usize = 4096;
const FIELD_MAX: usize = 255;

/// A stored journal entry.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Record {
    /// Counts the VM's records on this host.
    pub(super) number: u64,
    pub(super) generation: u64,
    pub(super) entry: JournalEntry,
}

#[derive(Default)]
pub(super) struct Journals {
    /// `None` if journals are not stored.
    directory: Option<PathBuf>,
    followers: Mutex<BTreeMap<VmId, broadcast::Sender<Arc<Record>>>>,
}

impl Journals {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory: Some(directory), followers: Mutex::default() }
    }

    /// The paths of a VM's older and current file.
    fn paths(&self, vm: &VmId) -> io::Result<[PathBuf; 2]> {
        let tenant = self.directory.as_ref().ok_or(io::ErrorKind::Unsupported)?.join(vm.tenant().as_str());
        Ok([".1", ""].map(|suffix| tenant.join(format!("{}.jsonl{suffix}", vm.name()))))
    }

    /// The stored records of a VM, oldest first.
    pub(super) async fn read(&self, vm: &VmId) -> io::Result<Vec<Record>> {
        let paths = self.paths(vm)?;
        spawn_blocking(move || {
            let mut records = Vec::new();
            for path in paths {
                let bytes = contents(&path)?;
                records.extend(lines(&bytes).filter_map(parse));
            }
            Ok(records)
        })
        .await?
    }

    /// Receives the records that are appended from now on.
    pub(super) fn follow(&self, vm: &VmId) -> broadcast::Receiver<Arc<Record>> {
        let mut followers = self.followers.lock();
        followers.retain(|_, sender| sender.receiver_count() > 0);
        followers.entry(vm.clone()).or_insert_with(|| broadcast::Sender::new(FOLLOWER_LAG_MAX)).subscribe()
    }

    pub(super) async fn writer<'a>(&'a self, vm: &'a VmId) -> io::Result<Writer<'a>> {
        let paths = self.paths(vm)?;
        let last = spawn_blocking(move || {
            let newest = |path: &PathBuf| lines(&contents(path).ok()?).rev().find_map(parse);
            paths.iter().rev().find_map(newest)
        });
        Ok(Writer { journals: self, vm, last: last.await?.map(Arc::new), file: None, size: 0 })
    }

    /// Removes the files, of any VM, that have had no entry within the retention period.
    pub(super) async fn remove_expired(&self) {
        let Some(directory) = self.directory.clone() else { return };
        let remove = move || {
            let list = |path: PathBuf| std::fs::read_dir(path).into_iter().flatten().flatten();
            for file in list(directory).flat_map(|tenant| list(tenant.path())) {
                let modified = file.metadata().and_then(|metadata| metadata.modified());
                if modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > RETENTION)) {
                    let _ = std::fs::remove_file(file.path());
                }
            }
        };
        let _ = spawn_blocking(remove).await;
    }
}

fn contents(path: &Path) -> io::Result<Vec<u8>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        result => result,
    }
}

fn lines(bytes: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    bytes.split(|&byte| byte == b'\n')
}

/// `None` for a line that a crash has cut short.
fn parse(line: &[u8]) -> Option<Record> {
    serde_json::from_slice(line).ok()
}

/// Appends to one VM's journal.
pub(super) struct Writer<'a> {
    journals: &'a Journals,
    vm: &'a VmId,
    last: Option<Arc<Record>>,
    file: Option<File>,
    size: u64,
}

impl Writer<'_> {
    /// The guest's cursor of the newest stored entry.
    pub(super) fn cursor(&self) -> Option<String> {
        self.last.as_ref().map(|record| record.entry.cursor.clone())
    }

    pub(super) async fn append(&mut self, mut entry: JournalEntry, generation: u64) -> io::Result<()> {
        let JournalEntry { cursor, unit, identifier, text, .. } = &mut entry;
        for (field, max) in
            [(cursor, FIELD_MAX), (unit, FIELD_MAX), (identifier, FIELD_MAX), (text, JOURNAL_TEXT_MAX)]
        {
            field.truncate(field.floor_char_boundary(max));
        }
        let record =
            Record { number: self.last.as_ref().map_or(0, |last| last.number) + 1, generation, entry };
        // The line break comes first, so that a record never continues a line that a crash has cut short.
        let line = format!("\n{}", serde_json::to_string(&record)?);
        let mut file = match self.file.take() {
            Some(file) if self.size < FILE_MAX => file,
            _ => self.open().await?,
        };
        file.write_all(line.as_bytes()).await?;
        file.flush().await?;
        self.file = Some(file);
        self.size += line.len() as u64;
        let record = self.last.insert(Arc::new(record));
        if let Some(followers) = self.journals.followers.lock().get(self.vm) {
            let _ = followers.send(Arc::clone(record));
        }
        Ok(())
    }

    /// Opens the current file, after replacing the older file with it if it is full.
    async fn open(&mut self) -> io::Result<File> {
        let [older, current] = self.journals.paths(self.vm)?;
        let dir = current.parent().unwrap_or(&current);
        tokio::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).await?;
        self.size = tokio::fs::metadata(&current).await.map_or(0, |metadata| metadata.len());
        if self.size >= FILE_MAX {
            tokio::fs::rename(&current, older).await?;
            self.size = 0;
        }
        File::options().create(true).append(true).mode(0o600).open(current).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn journal_is_bounded_and_resumes_at_its_cursor() {
        let dir = tempfile::tempdir().unwrap();
        let (journals, vm) = (Journals::new(dir.path().to_owned()), "web".parse().unwrap());
        let mut writer = journals.writer(&vm).await.unwrap();
        for number in 1..=2500 {
            let (unit, identifier, text) = ("a.service".to_owned(), String::new(), "x".repeat(5000));
            let cursor = format!("c{number}");
            let entry = JournalEntry { cursor, at_ms: 0, unit, identifier, text, priority: None };
            writer.append(entry, 1).await.unwrap();
        }
        let records = journals.read(&vm).await.unwrap();
        assert!((900..2000).contains(&records.len()), "{}", records.len());
        assert!(records.iter().all(|record| record.entry.text.len() == JOURNAL_TEXT_MAX));
        assert_eq!(journals.writer(&vm).await.unwrap().cursor().unwrap(), "c2500");
    }
}
