//! Finds the directory from which `nix run` has taken a flake. Nix tells an app only the flake's copy in the store.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use blixard_model::STORE_DIR;
use blixard_model::flake_files::is_transient;
use ignore::WalkBuilder;

use super::nix::{LockOptions, Nix};

/// The directory near `current` that has exactly the files of `copy`, as a flake reference from there.
pub(crate) fn find(nix: &Nix, copy: &Path, current: &Path) -> Option<PathBuf> {
    let store_path =
        copy.ancestors().find(|path| path.parent() == Some(Path::new(STORE_DIR))).unwrap_or(copy);
    let subdirectory = copy.strip_prefix(store_path).ok()?;
    let is_original = |directory: &Path| {
        if !is_same_file(&directory.join("flake.nix"), &copy.join("flake.nix")) {
            return false;
        }
        if directory.ancestors().any(|parent| parent.join(".git").exists()) {
            // Only Nix knows the result of Git's filters, such as git-crypt, LFS and `core.autocrlf`.
            return is_locked_as(nix, directory, store_path, subdirectory);
        }
        let tree = directory.ancestors().nth(subdirectory.components().count());
        directory.ends_with(subdirectory) && tree.is_some_and(|tree| is_same_tree(tree, store_path))
    };
    // `.` is the nearest directory with a flake.nix.
    let nearest = current.ancestors().find(|directory| directory.join("flake.nix").is_file());
    if nearest.is_some_and(is_original) {
        return Some(".".into());
    }
    let mut reference = PathBuf::from(".");
    for parent in current.ancestors() {
        let directory = parent.join(subdirectory);
        if Some(directory.as_path()) != nearest && is_original(&directory) {
            return Some(reference.join(subdirectory));
        }
        reference.push("..");
    }
    None
}

fn is_locked_as(nix: &Nix, directory: &Path, store_path: &Path, subdirectory: &Path) -> bool {
    let options = LockOptions { overrides: &[], show_trace: false };
    let locked = nix.in_directory(directory).lock(".", options);
    locked.is_ok_and(|flake| {
        Path::new(&flake.source.path) == store_path && Path::new(&flake.source.subdir) == subdirectory
    })
}

fn is_same_tree(first: &Path, second: &Path) -> bool {
    let names = sources(first);
    names == sources(second) && names.iter().all(|name| is_same_file(&first.join(name), &second.join(name)))
}

fn sources(tree: &Path) -> BTreeSet<PathBuf> {
    let mut walk = WalkBuilder::new(tree);
    walk.standard_filters(false).git_ignore(true).require_git(false);
    walk.filter_entry(|entry| !is_transient(entry.file_name()));
    let files = walk.build().flatten().filter(|entry| entry.file_type().is_some_and(|kind| !kind.is_dir()));
    files.map(|entry| entry.path().trim_prefix(tree).to_owned()).collect()
}

fn is_same_file(first: &Path, second: &Path) -> bool {
    if let Ok(target) = fs::read_link(first) {
        return fs::read_link(second).is_ok_and(|other| other == target);
    }
    // Git may have changed the line ends of flake.nix.
    let read = |path: &Path| {
        let mut bytes = fs::read(path).ok()?;
        if path.ends_with("flake.nix") {
            bytes.retain(|byte| *byte != b'\r');
        }
        Some(bytes)
    };
    // Reading a FIFO would block.
    first.is_file() && read(first).is_some_and(|bytes| Some(bytes) == read(second))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(files: &[(&str, &str)]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in [("flake.nix", "{ }"), (".gitignore", "target")].iter().chain(files) {
            let path = directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        directory
    }

    fn found(copy: &[(&str, &str)], here: &[(&str, &str)], below: &str) -> Option<PathBuf> {
        let here = tree(here);
        find(&Nix::in_path(), tree(copy).path(), &here.path().join(below))
    }

    #[test]
    fn directory_with_other_sources_is_not_the_flake() {
        let page = ("page.txt", "release");
        assert_eq!(found(&[page], &[page], ""), Some(".".into()));
        assert_eq!(found(&[page], &[("page.txt", "experiment")], ""), None);
        assert_eq!(found(&[page], &[], ""), None);
        assert_eq!(found(&[], &[page], ""), None);
    }

    #[test]
    fn ignored_files_and_logs_may_differ() {
        let outputs = [("target/progress", "2"), ("deploy.log", "locking"), (".jj/state", "")];
        assert_eq!(found(&[("target/progress", "1")], &outputs, "target"), Some(".".into()));
    }

    #[test]
    fn flake_is_found_above_another_one() {
        let inner = [("inner/flake.nix", "{ outputs = _: { }; }")];
        assert_eq!(found(&inner, &inner, "inner"), Some("./..".into()));
    }
}
