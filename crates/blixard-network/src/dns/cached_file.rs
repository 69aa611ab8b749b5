//! A parsed file that is checked at each use, so that no answer is older than the file.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

pub(super) struct CachedFile<T> {
    path: &'static str,
    parse: fn(&str) -> T,
    /// The inode, size and time of the last change. `None` if the file is missing.
    stamp: Option<(u64, u64, i64, i64)>,
    value: Arc<T>,
}

impl<T> CachedFile<T> {
    pub(super) fn new(path: &'static str, parse: fn(&str) -> T) -> Self {
        Self { path, parse, stamp: None, value: Arc::new(parse("")) }
    }

    /// A missing file counts as empty. After another error, the previous contents count.
    pub(super) fn get(&mut self) -> Arc<T> {
        let file = std::fs::metadata(self.path).ok();
        let stamp = file.map(|file| (file.ino(), file.size(), file.ctime(), file.ctime_nsec()));
        if stamp != self.stamp {
            let bytes = match std::fs::read(self.path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Arc::clone(&self.value),
                read => read.unwrap_or_default(),
            };
            (self.stamp, self.value) = (stamp, Arc::new((self.parse)(&String::from_utf8_lossy(&bytes))));
        }
        Arc::clone(&self.value)
    }
}
