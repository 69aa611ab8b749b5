//! Finds the files that programs have written to a root file system in memory, which a restart erases.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// The search repeats at each measurement, so it ends after this many entries.
const ENTRIES_MAX: usize = 5000;
const LISTED_MAX: usize = 64;

/// The paths whose files may be lost. Without the variable, all may.
pub(super) fn disposable() -> Option<Vec<PathBuf>> {
    env::var_os("BLIXARD_DISPOSABLE").map(|paths| env::split_paths(&paths).collect())
}

/// What a login leaves in a home directory.
fn is_scratch(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    name.starts_with('.')
        && (name.ends_with("history") || [".cache", ".lesshst", ".viminfo", ".wget-hsts"].contains(&&*name))
}

/// The directory of the service or user that a file belongs to, such as /var/lib/NAME or /srv/NAME. A file that lies among
/// such directories is its own owner.
fn owner_of(file: &Path, directory: &Path) -> PathBuf {
    let depth = match file {
        _ if ["/", "/var", "/var/lib"].map(Path::new).contains(&directory) => return file.to_owned(),
        _ if file.starts_with("/var/lib/private") => 5,
        _ if file.starts_with("/var") => 4,
        _ => 3,
    };
    directory.iter().take(depth).collect()
}

/// For each service or user, the deepest path that has all of its files. The search follows no symlink and enters no other file
/// system.
pub(super) fn find(root: &Path, disposable: &[PathBuf]) -> Vec<String> {
    let device = fs::metadata(root).map(|metadata| metadata.dev()).ok();
    let mut found: BTreeMap<PathBuf, PathBuf> = BTreeMap::new();
    let mut add = |path: &Path, directory: &Path| {
        let common = found.entry(owner_of(path, directory)).or_insert_with(|| path.to_owned());
        while !path.starts_with(&*common) && common.pop() {}
    };
    let mut pending = VecDeque::from([(root.to_owned(), PathBuf::from("/"))]);
    let mut remaining = ENTRIES_MAX;
    while let Some((directory, shown)) = pending.pop_front() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten().take(remaining) {
            remaining -= 1;
            let path = shown.join(entry.file_name());
            if is_scratch(&entry.file_name()) || disposable.iter().any(|top| path.starts_with(top)) {
                continue;
            }
            match entry.metadata().ok().filter(|metadata| Some(metadata.dev()) == device) {
                Some(metadata) if metadata.is_dir() => pending.push_back((entry.path(), path)),
                Some(metadata) if metadata.is_file() && metadata.len() > 0 => {
                    add(&path, &shown);
                }
                _ => {}
            }
        }
        // A directory that was not searched to its end may have files.
        if remaining == 0 {
            add(&shown, &shown);
        }
    }
    // A partial list would let a deployment erase the rest.
    if found.len() > LISTED_MAX {
        return vec!["/".to_owned()];
    }
    found.into_values().map(|path| path.display().to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found_among(files: &[&str]) -> Vec<String> {
        let root = tempfile::tempdir().unwrap();
        for file in files {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, if file.contains("empty") { "" } else { "data" }).unwrap();
        }
        std::os::unix::fs::symlink("/usr", root.path().join("link")).unwrap();
        find(root.path(), &["/etc".into(), "/srv/app/cache/".into()])
    }

    #[test]
    fn files_are_reported_by_their_common_directory() {
        let files =
            ["var/lib/db/data/a/1", "var/lib/db/data/b/2", "var/lib/private/app/3", "srv/app/4", "notes"];
        assert_eq!(
            found_among(&files),
            ["/notes", "/srv/app/4", "/var/lib/db/data", "/var/lib/private/app/3"]
        );
    }

    #[test]
    fn disposable_and_empty_files_are_not_reported() {
        let files =
            ["etc/passwd", "srv/app/cache/1", "srv/app/empty", "root/.bash_history", "home/a/.cache/b"];
        assert_eq!(found_among(&files), [""; 0]);
    }

    #[test]
    fn large_directory_hides_no_other_files() {
        let mut files: Vec<_> = (0..ENTRIES_MAX).map(|number| format!("spool/empty-{number}")).collect();
        files.push("data/a/b/file".to_owned());
        let found = found_among(&files.iter().map(String::as_str).collect::<Vec<_>>());
        // How deep the search gets depends on the order of the entries.
        assert!(found[0].starts_with("/data"), "{found:?}");
    }

    #[test]
    fn many_files_of_one_directory_are_one_path() {
        let files: Vec<_> = (0..=LISTED_MAX).map(|number| format!("data/{number}")).collect();
        assert_eq!(found_among(&files.iter().map(String::as_str).collect::<Vec<_>>()), ["/data"]);
    }

    #[test]
    fn too_many_paths_are_reported_as_the_root() {
        let files: Vec<_> = (0..=LISTED_MAX).map(|number| format!("srv/{number}/file")).collect();
        assert_eq!(found_among(&files.iter().map(String::as_str).collect::<Vec<_>>()), ["/"]);
    }
}
