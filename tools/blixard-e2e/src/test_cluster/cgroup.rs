//! The cgroups (v2) of test clusters and their hosts.
//!
//! Each host gets its own before nspawn starts. Containers started from one cgroup would share `payload`, and killing
//! one would kill the other. Also works with hybrid cgroups, where v2 has no controllers and only groups processes.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use sha2::{Digest as _, Sha256};

use crate::wait::{self, Seen};

/// A cgroup, which need not exist.
#[derive(Debug, Clone)]
pub(crate) struct Cgroup {
    path: PathBuf,
}

impl Cgroup {
    pub(super) fn at(path: PathBuf) -> Self {
        Self { path }
    }

    /// The parent cgroup of the test clusters in a target directory. Their names are unique only within it.
    pub(super) fn base(target: &Path) -> anyhow::Result<Self> {
        let mounts = fs::read_to_string("/proc/self/mounts").context("cannot read /proc/self/mounts")?;
        let root = v2_root(&mounts).context("no cgroup v2 hierarchy is mounted")?;
        let hash = data_encoding::HEXLOWER.encode(&Sha256::digest(target.as_os_str().as_encoded_bytes()));
        let short: String = hash.chars().take(8).collect();
        Ok(Self::at(Path::new(root).join(format!("blixard-testhost-{short}"))))
    }

    pub(super) fn child(&self, name: &str) -> Self {
        Self::at(self.path.join(name))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a path inside this cgroup.
    pub(crate) fn below(&self, path: &str) -> PathBuf {
        self.path.join(path)
    }

    /// Creates the cgroup and its parents, and enables the available controllers.
    pub(super) fn create(&self) -> anyhow::Result<()> {
        fs::create_dir_all(&self.path).with_context(|| format!("cannot create {}", self.path.display()))?;
        let ancestors: Vec<&Path> = self.path.ancestors().collect();
        for group in ancestors.iter().rev().filter(|path| path.join("cgroup.controllers").exists()) {
            for controller in ["cpu", "memory", "pids", "io"] {
                // If a controller is unavailable, the hosts simply run without that limit.
                let _ = fs::write(group.join("cgroup.subtree_control"), format!("+{controller}"));
            }
        }
        Ok(())
    }

    /// Returns the PIDs in a descendant cgroup, as seen from this namespace. Empty if it does not exist.
    pub(crate) fn processes(&self, below: &str) -> Vec<u32> {
        let text = fs::read_to_string(self.path.join(below).join("cgroup.procs")).unwrap_or_default();
        text.lines().filter_map(|line| line.parse().ok()).collect()
    }

    pub(crate) fn is_populated(&self) -> bool {
        fs::read_to_string(self.path.join("cgroup.events"))
            .is_ok_and(|events| events.lines().any(|line| line == "populated 1"))
    }

    /// Kills all processes and waits until the cgroup is empty.
    pub(crate) fn kill(&self) -> anyhow::Result<()> {
        if !self.path.exists() {
            return Ok(());
        }
        match fs::write(self.path.join("cgroup.kill"), "1") {
            // Removed concurrently.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            killed => killed.with_context(|| format!("cannot kill {}", self.path.display()))?,
        }
        // The last process unmounts the host's disk, which flushes all of the machine's dirty pages.
        self.wait_until_empty(Duration::from_mins(2))
    }

    pub(crate) fn wait_until_empty(&self, limit: Duration) -> anyhow::Result<()> {
        wait::until(&format!("{} to be empty", self.path.display()), limit, || {
            Ok(if self.is_populated() { Seen::Instead("processes".to_owned()) } else { Seen::Done(()) })
        })
    }

    /// Removes the cgroup and its descendants, which must be empty.
    pub(super) fn remove(&self) -> anyhow::Result<()> {
        if !self.path.exists() {
            return Ok(());
        }
        for child in self.children()? {
            child.remove()?;
        }
        fs::remove_dir(&self.path).with_context(|| format!("cannot remove {}", self.path.display()))
    }

    /// Recreates the cgroup. Linux remembers that a cgroup was killed, and kills any process forked from it into one
    /// that was not.
    pub(crate) fn renew(&self) -> anyhow::Result<()> {
        self.remove()?;
        self.create()
    }

    pub(super) fn children(&self) -> anyhow::Result<Vec<Self>> {
        if !self.path.exists() {
            return Ok(Vec::new());
        }
        let entries =
            fs::read_dir(&self.path).with_context(|| format!("cannot list {}", self.path.display()))?;
        Ok(entries.flatten().map(|entry| entry.path()).filter(|path| path.is_dir()).map(Self::at).collect())
    }
}

/// Returns the mount point of the cgroup v2 hierarchy.
fn v2_root(mounts: &str) -> Option<&str> {
    mounts.lines().find_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let (path, kind) = (fields.next()?, fields.next()?);
        (kind == "cgroup2").then_some(path)
    })
}

#[cfg(test)]
mod tests {
    use super::v2_root;

    #[test]
    fn v2_root_is_found_with_unified_and_hybrid_cgroups() {
        let pure = "proc /proc proc rw 0 0\ncgroup2 /sys/fs/cgroup cgroup2 rw,nsdelegate 0 0\n";
        let hybrid = "tmpfs /sys/fs/cgroup tmpfs rw 0 0\ncgroup /sys/fs/cgroup/cpu cgroup rw,cpu 0 0\n\
                      cgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n";
        assert_eq!(v2_root(pure), Some("/sys/fs/cgroup"));
        assert_eq!(v2_root(hybrid), Some("/sys/fs/cgroup/unified"));
        assert_eq!(v2_root("cgroup /sys/fs/cgroup/cpu cgroup rw,cpu 0 0\n"), None);
    }
}
