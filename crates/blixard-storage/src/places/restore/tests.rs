//! The preparation on a real file system. The scenario `storage_contract` adds rsync, clones and nested mounts.

use std::io::Seek as _;
use std::os::unix::fs::{MetadataExt as _, symlink};

use rustix::fs::{Mode, OFlags, mkdirat, openat};

use super::*;

struct Trees {
    source: tempfile::TempDir,
    share: tempfile::TempDir,
    preserved: BTreeSet<String>,
}

impl Trees {
    fn new() -> Self {
        let [source, share] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        Self { source, share, preserved: [".snapshots".to_owned()].into() }
    }

    fn restore(&self) -> Restore<'_> {
        Restore { source: self.source.path(), share: self.share.path(), preserved: &self.preserved }
    }

    fn names(&self) -> String {
        let listing = list(self.share.path(), &BTreeSet::new()).unwrap();
        listing.keys().map(|path| path.escape_ascii().to_string()).collect::<Vec<_>>().join(" ")
    }
}

fn write(dir: &tempfile::TempDir, path: &str, text: &str, modified: i64) {
    let path = dir.path().join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, text).unwrap();
    set_modified(&path, (modified, 0)).unwrap();
}

#[test]
fn contents_decide_what_stays() {
    let trees = Trees::new();
    write(&trees.source, "equal", "one", 1);
    write(&trees.share, "equal", "one", 2);
    write(&trees.source, "forged", "one", 1);
    write(&trees.share, "forged", "two", 1);
    write(&trees.share, "new/file", "", 1);
    write(&trees.share, ".snapshots/old", "", 1);
    let before = trees.names();
    assert_eq!(trees.restore().check(None).unwrap().written.inodes, 1);
    assert_eq!(trees.names(), before);
    trees.restore().prepare(None).unwrap();
    assert_eq!(trees.names(), ".snapshots .snapshots/old equal");
    assert_eq!(trees.share.path().join("equal").metadata().unwrap().mtime(), 1);
}

#[test]
fn file_that_changes_after_the_check_is_compared_again() {
    let trees = Trees::new();
    write(&trees.source, "page", "one", 1);
    write(&trees.share, "page", "one", 1);
    let mut notes = tempfile::tempfile().unwrap();
    trees.restore().check(Some(&notes)).unwrap();
    write(&trees.share, "page", "two", 1);
    notes.rewind().unwrap();
    trees.restore().prepare(Some(&notes)).unwrap();
    assert_eq!(trees.names(), "");
}

#[test]
fn link_in_the_share_is_not_followed() {
    let trees = Trees::new();
    let outside = tempfile::tempdir().unwrap();
    write(&outside, "note", "secret", 1);
    write(&trees.source, "directory/note", "public", 2);
    symlink(outside.path(), trees.share.path().join("directory")).unwrap();
    trees.restore().prepare(None).unwrap();
    assert_eq!(trees.names(), "");
    assert_eq!(fs::read_to_string(outside.path().join("note")).unwrap(), "secret");
}

#[test]
fn file_with_a_name_outside_the_share_is_replaced() {
    let trees = Trees::new();
    let library = tempfile::tempdir().unwrap();
    write(&trees.source, "film", "equal", 1);
    write(&trees.share, "film", "equal", 2);
    fs::hard_link(trees.share.path().join("film"), library.path().join("film")).unwrap();
    trees.restore().prepare(None).unwrap();
    assert_eq!(trees.names(), "");
    assert_eq!(fs::metadata(library.path().join("film")).unwrap().mtime(), 2);
}

#[test]
fn overlong_path_fails_the_check_with_its_name() {
    let trees = Trees::new();
    let name = "n".repeat(250);
    let mut directory = File::open(trees.share.path()).unwrap();
    for _ in 0..17 {
        mkdirat(&directory, &name, Mode::RWXU).unwrap();
        directory = openat(&directory, &name, OFlags::RDONLY, Mode::empty()).unwrap().into();
    }
    let error = trees.restore().check(None).unwrap_err().to_string();
    assert!(error.starts_with("./nnn") && error.len() < 300, "{error}");
    assert!(error.contains("nnn has too long a path"), "{error}");
}

#[test]
fn seed_keeps_the_first_name_of_each_file() {
    let trees = Trees::new();
    write(&trees.share, "a/first", "", 1);
    fs::hard_link(trees.share.path().join("a/first"), trees.share.path().join("a.second")).unwrap();
    seed(trees.share.path()).unwrap();
    assert_eq!(trees.names(), "a a/first");
}
