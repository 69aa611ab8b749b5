//! Hashes and copies a flake's source in the store. Symbolic links are never followed, because the daemon runs as root.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use blixard_core::deploy::reuse::Tree;
use blixard_core::hash::Hasher;
use blixard_model::Sha256Hash;
use walkdir::os::unix::MetadataExt as _;
use walkdir::{DirEntry, WalkDir};

/// Every edit hashes the whole source, and every check copies it.
const ENTRIES_MAX: usize = 20_000;
const BYTES_MAX: u64 = 128 << 20;

fn walk(root: &Path) -> impl Iterator<Item = io::Result<(String, DirEntry)>> {
    let entries = WalkDir::new(root).follow_root_links(false).sort_by_file_name().into_iter();
    entries.map(move |entry| {
        let entry = entry?;
        let name = entry.path().strip_prefix(root).ok().and_then(Path::to_str);
        Ok((name.ok_or_else(|| io::Error::other("a file name is not UTF-8"))?.to_owned(), entry))
    })
}

pub(super) fn read(root: &Path) -> io::Result<Tree> {
    if !fs::symlink_metadata(root)?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    let mut layout = Hasher::default();
    let mut files = BTreeMap::new();
    let mut bytes = 0;
    for (count, entry) in walk(root).enumerate() {
        let (name, entry) = entry?;
        let metadata = entry.metadata()?;
        bytes += if metadata.is_file() { metadata.len() } else { 0 };
        if count > ENTRIES_MAX || bytes > BYTES_MAX {
            let limits = format!("it has more than {ENTRIES_MAX} files or {} MiB", BYTES_MAX >> 20);
            return Err(io::Error::other(limits));
        }
        layout.update(format!("\0{name}\0{}\0", metadata.mode()).as_bytes());
        if metadata.is_symlink() {
            layout.update(fs::read_link(entry.path())?.as_os_str().as_bytes());
        } else if metadata.is_file() {
            files.insert(name, hash(entry.path())?);
        }
    }
    Ok(Tree { layout: layout.finish(), files })
}

fn hash(path: &Path) -> io::Result<Sha256Hash> {
    let mut hasher = Hasher::default();
    io::copy(&mut File::open(path)?, &mut hasher).map(|_| hasher.finish())
}

/// Copies a source that [`read`] has accepted, for every user to read. Returns the names of its directories.
pub(super) fn copy(root: &Path, to: &Path) -> io::Result<Vec<String>> {
    let mut directories = Vec::new();
    for entry in walk(root) {
        let (name, entry) = entry?;
        let target = to.join(&name);
        if entry.file_type().is_dir() {
            fs::create_dir(&target)?;
            fs::set_permissions(&target, Permissions::from_mode(0o755))?;
            directories.push(name);
        } else if entry.file_type().is_symlink() {
            symlink(fs::read_link(entry.path())?, target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(directories)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("sub")).unwrap();
        fs::write(dir.path().join("sub/a"), "a").unwrap();
        symlink("/etc", dir.path().join("link")).unwrap();
        dir
    }

    #[test]
    fn layout_covers_everything_but_contents() {
        type Change = fn(&Path) -> io::Result<()>;
        let changes: [(Change, bool); 5] = [
            (|dir| fs::write(dir.join("sub/a"), "longer"), false),
            (|dir| fs::write(dir.join("sub/b"), ""), true),
            (|dir| fs::rename(dir.join("sub/a"), dir.join("sub/c")), true),
            (|dir| fs::set_permissions(dir.join("sub/a"), Permissions::from_mode(0o755)), true),
            (|dir| fs::remove_file(dir.join("link")).and_then(|()| symlink("sub", dir.join("link"))), true),
        ];
        for (number, (change, alters_layout)) in changes.into_iter().enumerate() {
            let dir = source();
            let before = read(dir.path()).unwrap();
            change(dir.path()).unwrap();
            let after = read(dir.path()).unwrap();
            assert!(before != after && (before.layout != after.layout) == alters_layout, "change {number}");
        }
    }

    #[test]
    fn links_are_not_followed() {
        let (dir, to) = (source(), tempfile::tempdir().unwrap());
        assert_eq!(read(dir.path()).unwrap().files, [("sub/a".to_owned(), Sha256Hash::of(b"a"))].into());
        assert!(read(&dir.path().join("link")).is_err());
        assert_eq!(copy(dir.path(), &to.path().join("copy")).unwrap(), ["", "sub"]);
        assert_eq!(fs::read_link(to.path().join("copy/link")).unwrap(), Path::new("/etc"));
    }

    #[test]
    fn oversized_source_is_refused_unread() {
        let dir = source();
        File::create(dir.path().join("large")).unwrap().set_len(1 << 40).unwrap();
        assert_eq!(read(dir.path()).unwrap_err().to_string(), "it has more than 20000 files or 128 MiB");
    }
}
