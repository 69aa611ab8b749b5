//! Stores the results of each VM in one file. A file that cannot be read counts as empty, so nothing is synced.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::PathBuf;

use blixard_core::deploy::reuse::Results;
use blixard_model::Sha256Hash;
use parking_lot::Mutex;

#[derive(Debug)]
pub(super) struct Files {
    dir: PathBuf,
    bytes_max: u64,
    /// Whether a file was written since the last `trim`. The lock also serializes updates.
    has_grown: Mutex<bool>,
}

impl Files {
    pub(super) fn new(dir: PathBuf, bytes_max: u64) -> Self {
        Self { dir, bytes_max, has_grown: Mutex::new(true) }
    }

    fn path(&self, name: Sha256Hash) -> PathBuf {
        self.dir.join(name.to_string().replace('/', "_"))
    }

    pub(super) fn read(&self, name: Sha256Hash) -> Results {
        fs::read(self.path(name)).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }

    /// If the write fails, the old file is removed, because the change may have withdrawn one of its results.
    pub(super) fn update(&self, name: Sha256Hash, change: impl FnOnce(&mut Results)) {
        let mut has_grown = self.has_grown.lock();
        let mut results = self.read(name);
        change(&mut results);
        let (path, staged) = (self.path(name), self.dir.join("new"));
        let write = || -> io::Result<()> {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            fs::write(&staged, serde_json::to_vec(&results)?)?;
            fs::rename(&staged, &path)
        };
        if let Err(error) = write() {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot write to the evaluation cache");
            drop((fs::remove_file(staged), fs::remove_file(path)));
        }
        *has_grown = true;
    }

    /// Removes the files that were written longest ago, until the others fit the limit.
    pub(super) fn trim(&self) {
        if !std::mem::take(&mut *self.has_grown.lock()) {
            return;
        }
        let describe = |entry: io::Result<fs::DirEntry>| {
            let entry = entry.ok()?;
            let metadata = entry.metadata().ok()?;
            Some((metadata.modified().ok()?, metadata.len().max(metadata.blocks() * 512), entry.path()))
        };
        let mut files: Vec<_> = fs::read_dir(&self.dir).into_iter().flatten().filter_map(describe).collect();
        files.sort_unstable();
        let mut total = 0;
        for (_, bytes, path) in files.into_iter().rev() {
            total += bytes;
            if total > self.bytes_max {
                drop(fs::remove_file(path));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use blixard_core::deploy::reuse::Printed;
    use blixard_core::model::EvaluationKey;

    use super::*;

    const KEY: EvaluationKey = EvaluationKey(Sha256Hash([0; 32]));

    fn write(files: &Files, number: u8) {
        let printed = Printed { json: "x".repeat(100_000), messages: Vec::new() };
        files.update(Sha256Hash([number; 32]), |results| results.add_exact(KEY, printed));
    }

    fn has(files: &Files, number: u8) -> bool {
        files.read(Sha256Hash([number; 32])).exact(KEY).is_some()
    }

    #[test]
    fn oldest_files_are_removed_beyond_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::new(dir.path().join("results"), 250_000);
        for (number, seconds) in [(1, 30), (2, 10), (255, 20)] {
            write(&files, number);
            let file = fs::File::open(files.path(Sha256Hash([number; 32]))).unwrap();
            file.set_modified(UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
        }
        files.trim();
        assert_eq!([1, 2, 255].map(|number| has(&files, number)), [true, false, true]);
    }

    #[test]
    fn damaged_file_or_failed_write_leaves_no_result() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::new(dir.path().to_owned(), u64::MAX);
        fs::write(files.path(Sha256Hash([1; 32])), "{\"exact\": [").unwrap();
        assert!(!has(&files, 1));
        write(&files, 1);
        assert!(has(&files, 1));
        fs::create_dir(dir.path().join("new")).unwrap();
        write(&files, 1);
        assert!(!has(&files, 1));
    }
}
