//! Takes Nix's own store path locks, so that no build creates a path during its import.
//!
//! A lock is flock(2) on `<path>.lock`. A non-empty lock file has been unlinked and is stale
//! (`src/libstore/pathlocks.cc` and `unix/pathlocks.cc`).

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use blixard_model::StorePath;
use rustix::fs::FlockOperation;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Total time to wait for the locks of all store paths of an import. A build holds its lock until it finishes, which
/// can take hours, and every other fetch on this host is queued behind this one.
const TIMEOUT: Duration = Duration::from_mins(1);
const PAUSE: Duration = Duration::from_millis(100);

/// Nix's locks on the store paths that are being imported, released on drop.
#[derive(Debug, Default)]
pub(super) struct Locks(Vec<(PathBuf, File)>);

impl Locks {
    /// Locks the paths in the given order, which must be Nix's lock order. Releases all of them on timeout.
    pub(super) fn take(paths: &[&StorePath]) -> io::Result<Self> {
        raise_file_limit();
        let mut waited = Duration::ZERO;
        let wait = || {
            std::thread::sleep(PAUSE);
            waited += PAUSE;
            waited < TIMEOUT
        };
        Self::take_all(paths.iter().map(|path| path.as_path()), wait)
    }

    /// Locks all of these store paths. While one is locked elsewhere, `wait` sleeps and returns whether to retry.
    fn take_all<'a>(
        paths: impl IntoIterator<Item = &'a Path>,
        mut wait: impl FnMut() -> bool,
    ) -> io::Result<Self> {
        let mut locks = Self::default();
        for path in paths {
            let name = PathBuf::from(format!("{}.lock", path.display()));
            let file = lock(&name, &mut wait)?.ok_or_else(|| busy(path))?;
            locks.0.push((name, file));
        }
        Ok(locks)
    }
}

fn busy(path: &Path) -> io::Error {
    let (path, wait_limit) = (path.display(), TIMEOUT.as_secs());
    let reason = format!("{path} is locked, possibly by a build; timed out after {wait_limit}s");
    io::Error::new(io::ErrorKind::TimedOut, reason)
}

/// Locks one lock file. Returns `None` if another process holds the lock and `wait` returns `false`.
fn lock(name: &Path, wait: &mut impl FnMut() -> bool) -> io::Result<Option<File>> {
    loop {
        // The importer's umask is 0, and any user who can open the file could hold the lock.
        let file =
            File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(name)?;
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) if file.metadata()?.len() == 0 => return Ok(Some(file)),
            // A non-empty lock file is stale, so it is reopened. This counts towards the lock timeout, in case the
            // stale file is never unlinked.
            Ok(()) | Err(rustix::io::Errno::WOULDBLOCK) if !wait() => return Ok(None),
            Ok(()) | Err(rustix::io::Errno::WOULDBLOCK | rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

impl Drop for Locks {
    fn drop(&mut self) {
        for (name, mut file) in self.0.drain(..) {
            // Unlink the lock file before marking it stale with one byte. A waiting process that sees the byte then
            // creates a new lock file.
            let _ = fs::remove_file(name);
            let _ = file.write_all(b"d");
        }
    }
}

/// Raises the open file limit, because the lock of each store path needs a descriptor.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_file_is_private() {
        let dir = tempfile::tempdir().unwrap();
        let file = lock(&dir.path().join("a.lock"), &mut || false).unwrap().unwrap();
        assert_eq!(std::os::unix::fs::MetadataExt::mode(&file.metadata().unwrap()) & 0o777, 0o600);
    }

    #[test]
    fn stale_lock_file_that_remains_times_out() {
        let dir = tempfile::tempdir().unwrap();
        let name = dir.path().join("a.lock");
        fs::write(&name, "d").unwrap();
        assert!(lock(&name, &mut || false).unwrap().is_none());
    }

    #[test]
    fn lock_timeout_names_path_and_releases_other_locks() {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["a", "b", "c"].map(|name| dir.path().join(name));
        let paths = || paths.iter().map(PathBuf::as_path);
        let built = Locks::take_all(paths().skip(1).take(1), || false).unwrap();
        let mut tries = 3;
        let wait = || {
            tries -= 1;
            tries > 0
        };
        let error = Locks::take_all(paths(), wait).unwrap_err();
        assert!(error.to_string().contains(&format!("{}/b is locked", dir.path().display())), "{error}");
        assert_eq!(tries, 0);
        assert!(!dir.path().join("a.lock").exists(), "a lock was not released");
        let mut built = Some(built);
        let wait = || {
            drop(built.take());
            true
        };
        assert_eq!(Locks::take_all(paths(), wait).unwrap().0.len(), 3, "a released lock is acquired");
    }
}
