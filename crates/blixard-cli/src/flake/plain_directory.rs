//! A local flake without Git. Nix would copy all of its files to the store, where every user can read them.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use blixard_model::flake_files::is_tool_directory;
use ignore::WalkBuilder;
use tempfile::TempDir;

use super::error::LockError;
use super::source::source_id;
use super::tree::decoded;

/// The bits with which the group and other users read a file, or enter a directory.
const READABLE: u32 = 0o044;
const SEARCHABLE: u32 = 0o011;
const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;

/// The directory that Nix would copy whole.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PlainDirectory {
    root: PathBuf,
    /// The parameters of the reference, with their `?`.
    query: String,
}

/// A copy of a flake without its ignored files. Dropping it deletes the copy.
#[derive(Debug)]
pub(super) struct CleanCopy {
    original: PlainDirectory,
    copy: TempDir,
    /// When a file of the original was last changed, in seconds since the Unix epoch.
    pub(super) last_modified: u64,
}

struct Entry {
    path: PathBuf,
    metadata: Metadata,
}

impl Entry {
    /// `readers` has the bits of those who must be able to read it.
    fn is_private(&self, readers: u32) -> bool {
        self.metadata.mode() & readers & if self.metadata.is_dir() { SEARCHABLE } else { READABLE } == 0
    }
}

impl PlainDirectory {
    /// `None` for a flake in Git or on another machine, and for a reference that Nix will refuse.
    pub(super) fn of(reference: &str) -> Option<Self> {
        let (place, query) = reference.split_at(reference.find('?').unwrap_or(reference.len()));
        let root = if let Some(path) = place.strip_prefix("path:") {
            let path = PathBuf::from(decoded(path.trim_prefix("//"))?);
            if path.is_absolute() { path } else { path.canonicalize().ok()? }
        } else if !has_scheme(place) && !is_registry_name(place) {
            let directory = Path::new(place).canonicalize().ok()?;
            if directory.ancestors().any(|parent| parent.join(".git").exists()) {
                return None;
            }
            flake_around(&directory)?.to_owned()
        } else {
            return None;
        };
        root.is_dir().then(|| Self { root, query: query.to_owned() })
    }

    /// `None` for a directory in the store, which has no private file.
    pub(super) fn of_input(path: &Path) -> Option<Self> {
        (path.is_dir() && !path.starts_with("/nix/store"))
            .then(|| Self { root: path.to_owned(), query: String::new() })
    }

    /// Fails if the directory has a private file, ignored or not.
    pub(super) fn check_whole(&self) -> Result<(), LockError> {
        self.refuse_private(&self.list(WalkBuilder::new(&self.root).standard_filters(false))?)
    }

    /// Fails if a file that is not ignored is private. Returns `None` if no file is ignored.
    pub(super) fn without_ignored(self) -> Result<Option<CleanCopy>, LockError> {
        let is_in_workspace = self.root.ancestors().skip(1).any(|parent| parent.join(".jj").is_dir());
        let mut walk = WalkBuilder::new(&self.root);
        walk.standard_filters(false)
            .git_ignore(true)
            .git_exclude(true)
            .require_git(false)
            .parents(is_in_workspace);
        walk.git_global(is_in_workspace || self.root.join(".jj").is_dir());
        let entries = self.list(walk.filter_entry(|entry| !is_tool_directory(entry.file_name())))?;
        let above = self.root.ancestors().skip(1).filter(|_| is_in_workspace);
        self.directories(&entries).chain(above).try_for_each(check_gitignore)?;
        self.refuse_private(&entries)?;
        if self.is_complete(&entries).map_err(|source| self.unreadable(source))? {
            return Ok(None);
        }
        let copy = self.copy(&entries).map_err(|source| self.unreadable(source))?;
        let files = entries.iter().filter(|entry| !entry.metadata.is_dir());
        let newest = files.map(|entry| entry.metadata.mtime()).max().unwrap_or_default();
        Ok(Some(CleanCopy { original: self, copy, last_modified: newest.try_into().unwrap_or_default() }))
    }

    /// A file for its group is private too, unless the flake is.
    fn refuse_private(&self, entries: &[Entry]) -> Result<(), LockError> {
        let flake = fs::metadata(self.root.join("flake.nix"));
        let is_public = flake.is_ok_and(|flake| flake.mode() & READABLE & OTHERS != 0);
        let mut private =
            entries.iter().filter(|entry| entry.is_private(if is_public { OTHERS } else { GROUP | OTHERS }));
        let Some(first) = private.next() else { return Ok(()) };
        Err(LockError::Private { path: first.path.clone(), others: private.count() })
    }

    fn unreadable(&self, source: io::Error) -> LockError {
        LockError::Directory { path: self.root.clone(), source }
    }

    /// The files, links and directories below the root. A directory comes before its contents.
    fn list(&self, walk: &WalkBuilder) -> Result<Vec<Entry>, LockError> {
        let mut entries = Vec::new();
        for entry in walk.build() {
            let failed = |error: &ignore::Error| self.unreadable(io::Error::other(error.to_string()));
            let entry = entry.map_err(|error| failed(&error))?;
            // An invalid pattern would otherwise ignore nothing.
            if let Some(error) = entry.error() {
                return Err(failed(error));
            }
            let metadata = entry.metadata().map_err(|error| failed(&error))?;
            if entry.depth() > 0 && (metadata.is_dir() || metadata.is_file() || metadata.is_symlink()) {
                entries.push(Entry { path: entry.into_path(), metadata });
            }
        }
        Ok(entries)
    }

    fn directories<'a>(&'a self, entries: &'a [Entry]) -> impl Iterator<Item = &'a Path> {
        let below = entries.iter().filter(|entry| entry.metadata.is_dir()).map(|entry| &*entry.path);
        below.chain([&*self.root])
    }

    fn is_complete(&self, entries: &[Entry]) -> io::Result<bool> {
        let listed: BTreeSet<&Path> = entries.iter().map(|entry| entry.path.as_path()).collect();
        for directory in self.directories(entries) {
            for child in fs::read_dir(directory)? {
                if !listed.contains(child?.path().as_path()) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn copy(&self, entries: &[Entry]) -> io::Result<TempDir> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("blixard-flake-").permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
        let copy = builder.tempdir()?;
        for Entry { path, metadata } in entries {
            let target = copy.path().join(path.trim_prefix(&self.root));
            if metadata.is_dir() {
                fs::create_dir(target)?;
            } else if metadata.is_symlink() {
                std::os::unix::fs::symlink(fs::read_link(path)?, target)?;
            } else {
                fs::copy(path, target)?;
            }
        }
        Ok(copy)
    }
}

impl CleanCopy {
    pub(super) fn reference(&self) -> String {
        url(self.copy.path()) + &self.original.query
    }

    /// Turns the copy's flake ID into that of the original.
    pub(super) fn original_id(&self, id: &str) -> String {
        let query = id.find('?').and_then(|start| id.get(start..)).unwrap_or_default();
        source_id(&(url(&self.original.root) + query))
    }

    /// Makes a message of Nix name the user's files.
    pub(super) fn in_original(&self, text: &str) -> String {
        text.replace(&*self.copy.path().to_string_lossy(), &self.original.root.to_string_lossy())
    }
}

fn has_scheme(place: &str) -> bool {
    let is_in_scheme =
        |char: char| char.is_ascii_lowercase() || char.is_ascii_digit() || "+.-".contains(char);
    place.starts_with(|char: char| char.is_ascii_lowercase())
        && place.trim_start_matches(is_in_scheme).starts_with(':')
}

/// Whether Nix looks this up in its registries, as `NAME` or `NAME/BRANCH`. Anything else without a scheme is a path, such as `infra/`.
pub(super) fn is_registry_name(place: &str) -> bool {
    let consists_of = |text: &str, others: &str| {
        text.chars().all(|char| char.is_ascii_alphanumeric() || others.contains(char))
    };
    let is_branch = |text: &str| {
        !text.is_empty() && !text.starts_with(['.', '/', '_', '+', '-']) && consists_of(text, "_./@+-")
    };
    let (name, branch) = place.split_once('/').map_or((place, None), |(name, branch)| (name, Some(branch)));
    name.starts_with(|char: char| char.is_ascii_alphabetic())
        && consists_of(name, "_-")
        && branch.is_none_or(is_branch)
}

/// The nearest directory with a flake.nix, from `directory` upwards.
pub(super) fn flake_around(directory: &Path) -> Option<&Path> {
    directory.ancestors().find(|parent| parent.join("flake.nix").exists())
}

/// The walk skips the rest of a .gitignore at the first line that it cannot read, such as one in UTF-16.
fn check_gitignore(directory: &Path) -> Result<(), LockError> {
    let path = directory.join(".gitignore");
    match fs::read_to_string(&path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(LockError::Directory { path, source }),
        _ => Ok(()),
    }
}

/// Escapes the same bytes as Nix, because the result identifies the flake that owns a VM.
fn url(path: &Path) -> String {
    let escape = |&byte: &u8| {
        if byte.is_ascii_alphanumeric() || b"-._~:@/".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    format!("path:{}", path.as_os_str().as_bytes().iter().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn flake(files: &[(&str, &[u8], u32)]) -> TempDir {
        let directory = tempfile::Builder::new().prefix("my flake").tempdir().unwrap();
        for (name, bytes, mode) in [("flake.nix", &b"{ }"[..], 0o644)].iter().chain(files) {
            let path = directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, bytes).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(*mode)).unwrap();
        }
        directory
    }

    fn cleaned(flake: &TempDir) -> Result<Option<CleanCopy>, LockError> {
        PlainDirectory::of(flake.path().to_str().unwrap()).unwrap().without_ignored()
    }

    #[test]
    fn flake_without_ignored_files_is_not_copied() {
        assert_matches!(cleaned(&flake(&[(".gitignore", b".env", 0o644)])), Ok(None));
    }

    #[test]
    fn copy_lacks_ignored_files_and_keeps_the_id() {
        for ignore in [&b".env\n"[..], b".env\r\n", b"\xef\xbb\xbf.env"] {
            let flake = flake(&[
                (".gitignore", ignore, 0o644),
                ("vms/.env", b"", 0o600),
                ("vms/run", b"", 0o755),
                (".jj/store", b"", 0o600),
            ]);
            let clean = cleaned(&flake).unwrap().unwrap();
            let has = |name| clean.copy.path().join(name).exists();
            assert_eq!(["flake.nix", "vms/.env", ".jj"].map(has), [true, false, false]);
            assert_eq!(fs::metadata(clean.copy.path().join("vms/run")).unwrap().mode() & 0o100, 0o100);
            let expected = format!("path:{}?dir=vms", flake.path().display()).replace(' ', "%20");
            assert_eq!(clean.original_id(&(clean.reference() + "?dir=vms")), expected);
        }
    }

    #[test]
    fn private_file_or_directory_is_refused() {
        let with_token = flake(&[("ci.token", b"", 0o600)]);
        assert_matches!(cleaned(&with_token), Err(LockError::Private { path, others: 0 }) if path.ends_with("ci.token"));
        let with_keys = flake(&[("keys/key", b"", 0o644)]);
        fs::set_permissions(with_keys.path().join("keys"), fs::Permissions::from_mode(0o700)).unwrap();
        assert_matches!(cleaned(&with_keys), Err(LockError::Private { path, .. }) if path.ends_with("keys"));
    }

    #[test]
    fn file_for_its_group_is_private_unless_the_flake_is_too() {
        assert_matches!(cleaned(&flake(&[("ci.token", b"", 0o640)])), Err(LockError::Private { .. }));
        assert_matches!(cleaned(&flake(&[("flake.nix", b"", 0o640), ("vm.nix", b"", 0o640)])), Ok(None));
    }

    #[test]
    fn path_flake_leaves_out_what_git_excludes() {
        let flake = flake(&[(".git/info/exclude", b".env", 0o644), (".env", b"", 0o644)]);
        let clean = PlainDirectory::of(&url(flake.path())).unwrap().without_ignored().unwrap().unwrap();
        assert!(!clean.copy.path().join(".env").exists());
    }

    #[test]
    fn gitignore_in_utf_16_is_refused() {
        let flake = flake(&[(".gitignore", b"\xff\xfe.\0e\0n\0v\0", 0o644)]);
        assert_matches!(cleaned(&flake), Err(LockError::Directory { path, .. }) if path.ends_with(".gitignore"));
    }

    #[test]
    fn only_what_nix_looks_up_is_no_path() {
        assert_eq!(["nixpkgs", "nixpkgs/nixos-26.11"].map(is_registry_name), [true; 2]);
        assert_eq!(["infra/", "infra/.", "my infra", "2027", "a.b"].map(is_registry_name), [false; 5]);
        assert_eq!(["git+ssh://host/infra", "./a:b", "infra/"].map(has_scheme), [true, false, false]);
    }

    #[test]
    fn git_tree_is_plain_only_with_an_explicit_scheme() {
        let flake = flake(&[(".git/HEAD", b"", 0o644)]);
        assert_eq!(PlainDirectory::of(flake.path().to_str().unwrap()), None);
        assert_eq!(PlainDirectory::of(&url(flake.path())).unwrap().root, flake.path());
        assert_eq!(PlainDirectory::of("github:owner/infra"), None);
    }
}
