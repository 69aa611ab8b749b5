//! Nix's own locks of store paths, so that no build makes a path at the same time.
//!
//! `<path>.lock`, held by flock(2); a lock file with a byte in it has been removed and is no lock any more
//! (`src/libstore/pathlocks.cc` and `unix/pathlocks.cc`).

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use blixard_types::StorePath;
use rustix::fs::FlockOperation;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// How long others may keep locks that an import wants, all together. Whoever builds a path has its lock for as long,
/// which may be hours, and every other fetch of this host waits for this one.
const TIMEOUT: Duration = Duration::from_mins(1);
const PAUSE: Duration = Duration::from_millis(100);

/// Locks, given back when they are dropped.
#[derive(Debug, Default)]
pub(super) struct Locks(Vec<(PathBuf, File)>);

impl Locks {
    /// Takes the locks of these paths, one after another in their order, which is Nix's. Gives all of them back if
    /// others keep one for too long.
    pub(super) fn take(paths: &[&StorePath]) -> io::Result<Self> {
        make_room();
        let mut waited = Duration::ZERO;
        let wait = || {
            std::thread::sleep(PAUSE);
            waited += PAUSE;
            waited < TIMEOUT
        };
        Self::take_all(paths.iter().map(|path| path.as_path()), wait)
    }

    /// `wait` pauses, and says whether to try again.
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
    let words = format!("{path} is locked, by a build of it perhaps, and was not free within {wait_limit} s");
    io::Error::new(io::ErrorKind::TimedOut, words)
}

/// `None` if somebody else has it and there is no more waiting.
fn lock(name: &Path, wait: &mut impl FnMut() -> bool) -> io::Result<Option<File>> {
    loop {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(name)?;
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) if file.metadata()?.len() == 0 => return Ok(Some(file)),
            // It was removed meanwhile, and is no lock any more.
            Err(rustix::io::Errno::WOULDBLOCK) if !wait() => return Ok(None),
            Ok(()) | Err(rustix::io::Errno::WOULDBLOCK | rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

impl Drop for Locks {
    fn drop(&mut self) {
        for (name, mut file) in self.0.drain(..) {
            // In this order: whoever waits for the lock finds the byte, and makes a new one.
            let _ = fs::remove_file(name);
            let _ = file.write_all(b"d");
        }
    }
}

/// A file for each path, and some.
fn make_room() {
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_is_being_built_is_waited_for_and_then_named_and_the_others_are_free_again() {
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
        assert!(!dir.path().join("a.lock").exists(), "it keeps what it has taken");
        let mut built = Some(built);
        let wait = || {
            drop(built.take());
            true
        };
        assert_eq!(Locks::take_all(paths(), wait).unwrap().0.len(), 3, "one that becomes free is taken");
    }
}
