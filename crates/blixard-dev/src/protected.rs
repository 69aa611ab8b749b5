//! The files in the directory of `run` that the user's tools execute without being asked, such as Git's hooks.
//!
//! Those that exist are mounted read-only. A name that does not exist yet cannot be, so a new one is renamed when the guest has
//! ended.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::error::{Error, Result, print_status};

/// The configurations of version control, its hooks, directory environments and editors.
const NAMES: [&str; 27] = [
    ".git",
    ".jj",
    ".hg",
    ".sl",
    ".githooks",
    ".husky",
    ".pre-commit-config.yaml",
    "lefthook.yml",
    "lefthook.yaml",
    ".lefthook.yml",
    ".envrc",
    ".envrc.local",
    ".direnv",
    "flake.nix",
    "flake.lock",
    "shell.nix",
    "devenv.nix",
    "mise.toml",
    "mise.local.toml",
    ".mise.toml",
    ".vscode",
    ".idea",
    ".zed",
    ".dir-locals.el",
    ".nvim.lua",
    ".exrc",
    ".bare",
];
/// Git takes a directory for a repository if it has `HEAD` and one of these.
const REPOSITORY_MARKS: [&str; 2] = ["objects", "commondir"];
const NAMES_IN_REPOSITORY: [&str; 3] = ["HEAD", "config", "hooks"];
const SUFFIX: &str = ".untrusted";

/// Tells a file from one that the guest has put at its path, after renaming a directory above it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Identity {
    /// The device and the inode of its directory.
    directory: (u64, u64),
    name: OsString,
    /// No mount protects a link itself.
    link_target: Option<PathBuf>,
    /// Nor a target that does not exist.
    is_dangling: bool,
}

pub(crate) struct Protected {
    work: PathBuf,
    files: BTreeMap<Identity, PathBuf>,
}

impl Protected {
    pub(crate) fn find(work: &Path) -> Self {
        Self::search(work, |_| ())
    }

    fn search(work: &Path, before_listing: impl Fn(&Path)) -> Self {
        let (mut files, mut directories) = (BTreeMap::new(), vec![work.to_owned()]);
        while let Some(directory) = directories.pop() {
            before_listing(&directory);
            let (Ok(metadata), Ok(entries)) = (directory.metadata(), fs::read_dir(&directory)) else {
                continue;
            };
            let has = |name: &str| directory.join(name).symlink_metadata().is_ok();
            let is_repository = has("HEAD") && REPOSITORY_MARKS.into_iter().any(has);
            let in_repository: &[_] = if is_repository { &NAMES_IN_REPOSITORY } else { &[] };
            let names = NAMES.iter().chain(in_repository);
            for entry in entries.flatten() {
                let (name, path) = (entry.file_name(), entry.path());
                if names.clone().any(|protected| name.eq_ignore_ascii_case(protected)) {
                    let link_target = fs::read_link(&path).ok();
                    files.insert(
                        Identity {
                            directory: (metadata.dev(), metadata.ino()),
                            name,
                            link_target,
                            is_dangling: !path.exists(),
                        },
                        path,
                    );
                } else if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    directories.push(path);
                }
            }
        }
        Self { work: work.to_owned(), files }
    }

    /// The paths to mount read-only, relative to the directory. For a link, that is its target, unless the guest cannot see it.
    pub(crate) fn read_only(&self) -> impl Iterator<Item = PathBuf> {
        let relative =
            |path: &PathBuf| Some(path.canonicalize().ok()?.strip_prefix(&self.work).ok()?.to_owned());
        self.files.values().filter_map(relative).filter(|path| path.file_name().is_some())
    }

    /// Renames the protected names that have appeared since.
    pub(crate) fn disarm_new(&self) -> Result {
        let mut result = Ok(());
        // Tools open a file by its name, also in a directory that the guest has made unlistable. The guest cannot have
        // written to one that the user cannot change.
        let found = Self::search(&self.work, |directory| drop(permit(directory, 0o500)));
        for (_, path) in found.files.iter().filter(|(identity, _)| !self.files.contains_key(identity)) {
            match disarm(path) {
                Ok(renamed) => print_status(&format!(
                    "renamed to {}, because your tools could execute it; review it before you rename it back",
                    renamed.to_string_lossy().escape_debug()
                )),
                Err(cause) => result = Err(Error::file("rename the untrusted", path)(cause)),
            }
        }
        result
    }
}

fn disarm(path: &Path) -> io::Result<PathBuf> {
    let mut renamed = path.to_owned();
    while renamed.symlink_metadata().is_ok() {
        renamed.as_mut_os_string().push(SUFFIX);
    }
    // The guest may have taken the user's permission to change the directory.
    path.parent().map_or(Ok(()), |directory| permit(directory, 0o200))?;
    fs::rename(path, &renamed).map(|()| renamed)
}

fn permit(directory: &Path, bits: u32) -> io::Result<()> {
    let mode = directory.metadata()?.mode();
    if mode & bits == bits {
        return Ok(());
    }
    fs::set_permissions(directory, std::os::unix::fs::PermissionsExt::from_mode(mode | bits))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn new_bare_repository_is_renamed() {
        let work = tempfile::tempdir().unwrap();
        let protected = Protected::find(work.path());
        fs::create_dir(work.path().join("objects")).unwrap();
        for name in ["HEAD", "config"] {
            fs::write(work.path().join(name), "").unwrap();
        }
        protected.disarm_new().unwrap();
        assert!(work.path().join("HEAD.untrusted").exists() && !work.path().join("config").exists());
    }

    fn create(work: &Path, names: &[&str]) {
        for path in names.iter().map(|name| work.join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
    }

    #[test]
    fn existing_files_and_the_targets_of_links_are_read_only() {
        let work = tempfile::tempdir().unwrap();
        let work = work.path();
        create(work, &[".git/config", "lib/.envrc", "env.sh", "src/main.rs"]);
        symlink("env.sh", work.join(".envrc")).unwrap();
        symlink("/etc", work.join(".vscode")).unwrap();
        let mut paths: Vec<_> = Protected::find(work).read_only().collect();
        paths.sort();
        assert_eq!(paths, [".git", "env.sh", "lib/.envrc"].map(PathBuf::from));
    }

    #[test]
    fn neither_a_dangling_link_nor_an_unlistable_directory_hides_a_file() {
        let work = tempfile::tempdir().unwrap();
        let work = work.path();
        symlink("env.local", work.join(".envrc")).unwrap();
        let protected = Protected::find(work);
        create(work, &["env.local", "sub/.envrc"]);
        fs::set_permissions(work.join("sub"), std::os::unix::fs::PermissionsExt::from_mode(0o311)).unwrap();
        protected.disarm_new().unwrap();
        assert_eq!([".envrc", "sub/.envrc"].map(|name| work.join(name).exists()), [false; 2]);
        assert_eq!(work.join("sub").metadata().unwrap().mode() & 0o777, 0o711);
    }

    #[test]
    fn new_file_is_renamed_also_at_the_path_of_an_old_one() {
        let work = tempfile::tempdir().unwrap();
        let work = work.path();
        create(work, &["flake.nix", "lib/.git/config"]);
        let protected = Protected::find(work);
        fs::rename(work.join("lib"), work.join("moved")).unwrap();
        create(work, &["lib/.git/config", ".envrc", ".envrc.untrusted"]);
        protected.disarm_new().unwrap();
        let exists = |name| work.join(name).exists();
        assert_eq!(["lib/.git", ".envrc"].map(exists), [false; 2]);
        let kept = ["flake.nix", "moved/.git", "lib/.git.untrusted", ".envrc.untrusted.untrusted"];
        assert_eq!(kept.map(exists), [true; 4]);
    }
}
