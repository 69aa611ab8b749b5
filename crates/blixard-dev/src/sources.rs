//! Notices that a file of the flake has been saved.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use blixard_model::flake_files::is_transient;
use ignore::WalkBuilder;
use tokio::time::{Instant, sleep};

use crate::program;

const INTERVAL: Duration = Duration::from_millis(200);
/// A large tree is read less often, so that watching takes at most this fraction of a core.
const IDLE_FACTOR: u32 = 30;

/// The size and the time of change of each file that Nix would see.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Sources(BTreeMap<PathBuf, (u64, i64, i64)>);

impl Sources {
    pub(crate) async fn read(flake: &Path) -> Self {
        // Otherwise `nix run .#dev >log` would deploy at each of its own lines.
        let outputs =
            ["/dev/stdout", "/dev/stderr"].map(|path| fs::metadata(path).ok().as_ref().map(identity));
        let is_source = |file: &Metadata| !file.is_dir() && !outputs.contains(&Some(identity(file)));
        let state = |path: PathBuf| {
            let file = path.symlink_metadata().ok().filter(is_source)?;
            Some((path, (file.len(), file.ctime(), file.ctime_nsec())))
        };
        Self(files(flake).await.into_iter().filter_map(state).collect())
    }

    /// A file that was added, changed or removed since `earlier`.
    pub(crate) fn difference<'a>(&'a self, earlier: &'a Self) -> Option<&'a PathBuf> {
        self.0.keys().chain(earlier.0.keys()).find(|path| self.0.get(*path) != earlier.0.get(*path))
    }

    pub(crate) async fn changed(&self, flake: &Path) {
        let mut pause = INTERVAL;
        loop {
            sleep(pause).await;
            let begun = Instant::now();
            if Self::read(flake).await != *self {
                return;
            }
            pause = (begun.elapsed() * IDLE_FACTOR).clamp(INTERVAL, INTERVAL * 10);
        }
    }
}

fn identity(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

async fn files(flake: &Path) -> Vec<PathBuf> {
    let mut git = program::command("git");
    // `:/` is the whole repository, which Nix copies also for a flake in a subdirectory.
    git.arg("-C").arg(flake).args(["ls-files", "-z", "--recurse-submodules", ":/"]);
    if let Ok(names) = program::output(&mut git).await {
        return names.split(|byte| *byte == 0).map(|name| flake.join(OsStr::from_bytes(name))).collect();
    }
    let is_in_workspace = flake.ancestors().skip(1).any(|parent| parent.join(".jj").is_dir());
    let mut walk = WalkBuilder::new(flake);
    walk.standard_filters(false).git_ignore(true).require_git(false).parents(is_in_workspace);
    // `nix run .#dev | tee dev.log` must not deploy at each of its own lines either.
    walk.filter_entry(|entry| !is_transient(entry.file_name()));
    walk.build().flatten().map(ignore::DirEntry::into_path).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn saved_file_is_a_change_and_an_editors_swap_file_is_not() {
        let flake = tempfile::tempdir().unwrap();
        let flake = flake.path();
        fs::write(flake.join("web.nix"), "{ }").unwrap();
        let before = Sources::read(flake).await;
        fs::write(flake.join(".web.nix.swp"), "").unwrap();
        fs::write(flake.join("dev.log"), "").unwrap();
        assert_eq!(Sources::read(flake).await, before);
        fs::write(flake.join("web.nix"), "{ a = 1; }").unwrap();
        assert_eq!(Sources::read(flake).await.difference(&before), Some(&flake.join("web.nix")));
    }

    #[tokio::test]
    async fn gitignore_of_a_jj_workspace_applies_below_it() {
        let workspace = tempfile::tempdir().unwrap();
        let flake = &workspace.path().join("app");
        for directory in [flake, &workspace.path().join(".jj")] {
            fs::create_dir(directory).unwrap();
        }
        fs::write(workspace.path().join(".gitignore"), "*.out\n").unwrap();
        let before = Sources::read(flake).await;
        fs::write(flake.join("build.out"), "").unwrap();
        assert_eq!(Sources::read(flake).await, before);
    }

    #[tokio::test]
    async fn gitignore_applies_without_git_and_other_dot_files_are_watched() {
        let flake = tempfile::tempdir().unwrap();
        let flake = flake.path();
        fs::write(flake.join(".gitignore"), "/target\r\n").unwrap();
        let before = Sources::read(flake).await;
        for directory in ["target", ".jj"] {
            fs::create_dir(flake.join(directory)).unwrap();
            fs::write(flake.join(directory).join("progress"), "").unwrap();
        }
        assert_eq!(Sources::read(flake).await, before);
        fs::write(flake.join(".env.public"), "").unwrap();
        assert_eq!(Sources::read(flake).await.difference(&before), Some(&flake.join(".env.public")));
    }
}
