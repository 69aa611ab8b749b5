//! The directories of a flake's private node.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use blixard_model::Sha256Hash;
use tempfile::TempDir;

use crate::error::{Error, Result};

const NAME: &str = "blixard-dev";
/// In a node's state, it has the path of the flake's directory.
pub(crate) const FLAKE_FILE: &str = "flake";
const SCRATCH_PREFIX: &str = "run-";

/// A directory that is in use until this value is dropped.
pub(crate) struct Scratch {
    pub(crate) directory: TempDir,
    _lock: File,
}

pub(crate) struct Home {
    /// Kept between runs.
    pub(crate) state: PathBuf,
    /// Has the sockets.
    pub(crate) runtime: PathBuf,
    /// The files for `blixard.vm.credentials`. They belong to the user, so every flake has the same and a reset keeps them.
    pub(crate) credentials: PathBuf,
}

impl Home {
    pub(crate) fn of(flake: &Path) -> Result<Self> {
        let runtime = variable("XDG_RUNTIME_DIR")
            .ok_or_else(|| Error::NoSession("XDG_RUNTIME_DIR is not set".into()))?;
        let below_home = |name, default| {
            let found = variable(name).or_else(|| Some(variable("HOME")?.join(default)));
            found.ok_or_else(|| Error::NoSession("HOME is not set".into()))
        };
        let id = id(flake);
        Ok(Self {
            state: below_home("XDG_STATE_HOME", ".local/state")?.join(NAME).join(&id),
            runtime: runtime.join(NAME).join(&id),
            credentials: below_home("XDG_CONFIG_HOME", ".config")?.join(NAME).join("credentials"),
        })
    }

    /// Creates the node's state if it is missing. The node is this process's until the file is closed.
    pub(crate) fn claim(&self, flake: &Path) -> Result<File> {
        create_private(&self.state)?;
        let lock = lock(&self.state)?;
        let record = self.state.join(FLAKE_FILE);
        fs::write(&record, flake.as_os_str().as_bytes()).map_err(Error::file("write", &record))?;
        Ok(lock)
    }

    /// Creates the directory for one `run`, and deletes those of killed ones, whose GC roots would keep their guests.
    pub(crate) fn scratch(&self) -> Result<Scratch> {
        create_private(&self.runtime)?;
        let failed = || Error::file("write to", &self.runtime);
        // Keeps another `run` from finding the new directory before it is locked.
        let parent = File::open(&self.runtime).map_err(failed())?;
        parent.lock().map_err(failed())?;
        for entry in fs::read_dir(&self.runtime).map_err(failed())?.flatten() {
            let is_scratch = entry.file_name().as_bytes().starts_with(SCRATCH_PREFIX.as_bytes());
            if is_scratch && File::open(entry.path()).is_ok_and(|directory| directory.try_lock().is_ok()) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        let directory = TempDir::with_prefix_in(SCRATCH_PREFIX, &self.runtime).map_err(failed())?;
        let lock = File::open(&directory).map_err(failed())?;
        lock.lock().map_err(failed())?;
        Ok(Scratch { directory, _lock: lock })
    }
}

pub(crate) fn lock(state: &Path) -> Result<File> {
    let path = state.with_added_extension("lock");
    let file = File::create(&path).map_err(Error::file("create", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::Running),
        Err(TryLockError::Error(cause)) => Err(Error::file("lock", &path)(cause)),
    }
}

fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute())
}

/// Short enough for the path of a socket.
fn id(flake: &Path) -> String {
    let name = flake.file_name().unwrap_or_default().to_string_lossy();
    let name: String = name.chars().filter(char::is_ascii_alphanumeric).take(16).collect();
    let Sha256Hash([a, b, c, d, ..]) = Sha256Hash::of(flake.as_os_str().as_bytes());
    format!("{name}-{:08x}", u32::from_be_bytes([a, b, c, d]))
}

pub(crate) fn create_private(directory: &Path) -> Result {
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(Error::file("create", directory))
}

pub(crate) fn write(path: &Path, text: &str) -> Result {
    fs::write(path, text).map_err(Error::file("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_directories_of_killed_runs_are_deleted() {
        let runtime = TempDir::new().unwrap();
        let home =
            Home { state: PathBuf::new(), runtime: runtime.path().into(), credentials: PathBuf::new() };
        let node = runtime.path().join("node");
        create_private(&node).unwrap();
        let running = home.scratch().unwrap();
        let killed = runtime.path().join("run-killed");
        create_private(&killed.join("kept")).unwrap();
        home.scratch().unwrap();
        assert!(node.exists() && running.directory.path().exists());
        assert!(!killed.exists());
    }

    #[test]
    fn directories_of_the_same_name_have_their_own_short_ids() {
        let [first, second] = ["/a/my app, with a very long name", "/b/my app, with a very long name"]
            .map(|path| id(Path::new(path)));
        assert_ne!(first, second);
        assert!(first.starts_with("myappwithaverylo-") && first.len() == 25, "{first}");
    }
}
