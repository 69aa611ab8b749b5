//! Kills all VMs that depend on the host's lease with one write to `cgroup.kill`. The kernel kills every process in the
//! subtree, including those that are being forked.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
#[error("cannot kill {}: {cause}", .group.display())]
pub(crate) struct FenceError {
    group: PathBuf,
    cause: io::Error,
}

/// Kills every process in a cgroup. A missing cgroup counts as empty. A cgroup without `cgroup.kill` is an error,
/// because the kernel or cgroup hierarchy then cannot kill VMs reliably.
pub(crate) fn kill_all(group: &Path) -> Result<(), FenceError> {
    let killed = OpenOptions::new().write(true).open(group.join("cgroup.kill"));
    match killed.and_then(|mut file| file.write_all(b"1")) {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound && !group.exists() => Ok(()),
        Err(cause) => Err(FenceError { group: group.to_owned(), cause }),
        Ok(()) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_cgroup_has_nothing_to_kill() {
        let dir = tempfile::tempdir().unwrap();
        kill_all(&dir.path().join("gone")).unwrap();
        std::fs::write(dir.path().join("cgroup.kill"), "").unwrap();
        kill_all(dir.path()).unwrap();
        assert_eq!(std::fs::read_to_string(dir.path().join("cgroup.kill")).unwrap(), "1");
    }

    #[test]
    fn kill_error_names_cgroup() {
        let dir = tempfile::tempdir().unwrap();
        assert!(kill_all(dir.path()).unwrap_err().to_string().starts_with("cannot kill /"), "no such file");
        std::fs::create_dir(dir.path().join("cgroup.kill")).unwrap();
        assert!(kill_all(dir.path()).unwrap_err().to_string().starts_with("cannot kill /"));
    }
}
