//! Removes the leftovers of test clusters whose supervisor has died.
//!
//! A supervisor holds its directory's lock for its lifetime, so an unlocked directory is orphaned. Callers must hold
//! the lock for all clusters.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use anyhow::Context as _;
use rustix::fs::FlockOperation;

use super::Cgroup;

/// Whether the supervisor of the cluster in `dir` is running.
pub(super) fn is_alive(dir: &Path) -> anyhow::Result<bool> {
    let lock = match File::open(dir.join("lock")) {
        Ok(lock) => lock,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error).context("cannot open the lock of a test cluster"),
    };
    Ok(rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err())
}

/// Removes the directories and cgroups of dead clusters.
pub(super) fn sweep(clusters_dir: &Path, base: &Cgroup) -> anyhow::Result<()> {
    for entry in fs::read_dir(clusters_dir).context("cannot list the test clusters")?.flatten() {
        let dir = entry.path();
        if dir.is_dir() && !is_alive(&dir)? {
            // The processes were killed with the supervisor, but may not have exited yet.
            base.child(&entry.file_name().to_string_lossy()).kill()?;
            match fs::remove_dir_all(&dir) {
                // Its owner removed it concurrently.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.with_context(|| format!("cannot remove {}", dir.display()))?,
            }
        }
    }
    for cgroup in base.children()? {
        let dir = cgroup.path().file_name().map(|name| clusters_dir.join(name));
        if dir.is_some_and(|dir| !dir.exists()) && !cgroup.is_populated() {
            cgroup.remove()?;
        }
    }
    Ok(())
}
