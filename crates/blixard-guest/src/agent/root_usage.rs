//! Finds the directories that fill a guest's root file system.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The search repeats while the file system stays full, so it ends after this many entries.
const ENTRIES_MAX: usize = 50_000;
const LISTED: usize = 3;

/// The largest directories with their bytes. The search follows no symlink and enters no other file system.
pub(super) fn largest_directories(root: &Path) -> Vec<(String, u64)> {
    let device = fs::metadata(root).map(|metadata| metadata.dev()).ok();
    let mut sizes: BTreeMap<PathBuf, u64> = BTreeMap::new();
    let mut pending = VecDeque::from([PathBuf::new()]);
    let mut remaining = ENTRIES_MAX;
    while let Some(directory) = pending.pop_front().filter(|_| remaining > 0) {
        // Files count towards the directory of their service, such as /var/lib/NAME.
        let depth = if directory.iter().nth(2).is_some_and(|name| name == "private") { 4 } else { 3 };
        let size = sizes.entry(directory.iter().take(depth).collect()).or_default();
        for entry in fs::read_dir(root.join(&directory)).into_iter().flatten().flatten().take(remaining) {
            remaining -= 1;
            match entry.metadata().ok().filter(|metadata| Some(metadata.dev()) == device) {
                Some(metadata) if metadata.is_dir() => pending.push_back(directory.join(entry.file_name())),
                Some(metadata) => *size += metadata.blocks() * 512,
                None => {}
            }
        }
    }
    let mut sizes: Vec<_> = sizes.into_iter().filter(|(_, bytes)| *bytes > 0).collect();
    sizes.sort_by_key(|(_, bytes)| Reverse(*bytes));
    sizes.into_iter().take(LISTED).map(|(path, bytes)| (format!("/{}", path.display()), bytes)).collect()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn files_count_towards_their_service() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("var/lib/db/a/1", 3),
            ("var/lib/db/b/2", 3),
            ("var/lib/private/app/c/3", 4),
            ("tmp/4", 2),
            ("etc/5", 1),
        ];
        // Constant data would take no space on a file system that compresses.
        let mut random = fs::File::open("/dev/urandom").unwrap();
        for (path, blocks) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let mut data = vec![0; blocks << 16];
            std::io::Read::read_exact(&mut random, &mut data).unwrap();
            let mut file = fs::File::create(path).unwrap();
            file.write_all(&data).and_then(|()| file.sync_all()).unwrap();
        }
        std::os::unix::fs::symlink("../var", root.path().join("etc/link")).unwrap();
        let paths: Vec<_> = largest_directories(root.path()).into_iter().map(|(path, _)| path).collect();
        assert_eq!(paths, ["/var/lib/db", "/var/lib/private/app", "/tmp"]);
    }
}
