//! Checks a unit's cgroup (v2) for remaining processes.
//!
//! systemd may report a unit as stopped while a process is still stuck in the kernel.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use blixard_core::ports::backoff::Backoff;

const ROOT: &str = "/sys/fs/cgroup";

/// Shortest delay between checks whether a cgroup is empty. SIGKILL takes milliseconds, and a guest's memory is freed
/// at about 5 GiB/s.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(2);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Delay between checks whether a process has exited. It is negligible, because a graceful stop takes at least a
/// second.
const LEFT_PAUSE: Duration = Duration::from_millis(25);

/// The error number `ENODEV`, which a read returns if the cgroup was removed while its file was open.
const NO_DEVICE: i32 = 19;

/// Returns the cgroup directory for a unit's `ControlGroup` property.
pub(crate) fn directory(control_group: &str) -> PathBuf {
    Path::new(ROOT).join(control_group.trim_start_matches('/'))
}

/// Waits until a cgroup and its descendants are empty. The caller applies a timeout.
pub(crate) async fn emptied(directory: &Path) {
    let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
    while is_populated(directory).await {
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Waits until a process has exited. The caller applies a timeout. Polls often enough to notice the exit even if the
/// unit restarts a second later.
pub(crate) async fn left(directory: &Path, process: u32) {
    while has_process(directory, process).await {
        tokio::time::sleep(LEFT_PAUSE).await;
    }
}

async fn has_process(directory: &Path, process: u32) -> bool {
    match tokio::fs::read_to_string(directory.join("cgroup.procs")).await {
        Ok(processes) => processes.lines().any(|line| line.parse() == Ok(process)),
        Err(error) => !is_gone(&error),
    }
}

fn is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(NO_DEVICE)
}

/// Whether a cgroup still contains processes. A read error counts as yes, unless the cgroup does not exist.
pub(crate) async fn is_populated(directory: &Path) -> bool {
    match tokio::fs::read_to_string(directory.join("cgroup.events")).await {
        Ok(events) => !events.lines().any(|line| line == "populated 0"),
        Err(error) => !is_gone(&error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn returns(wait: impl Future<Output = ()>) {
        tokio::time::timeout(std::time::Duration::from_secs(30), wait).await.expect("the wait did not end");
    }

    async fn populated_with(events: &str) -> bool {
        let group = tempfile::tempdir().unwrap();
        std::fs::write(group.path().join("cgroup.events"), events).unwrap();
        is_populated(group.path()).await
    }

    #[tokio::test]
    async fn cgroup_is_empty_only_with_populated_zero() {
        assert!(!populated_with("populated 0\nfrozen 0\n").await);
        assert!(populated_with("populated 1\nfrozen 0\n").await);
        assert!(populated_with("").await);
    }

    #[tokio::test]
    async fn missing_cgroup_is_empty() {
        let group = tempfile::tempdir().unwrap();
        returns(emptied(&group.path().join("gone"))).await;
    }

    #[tokio::test]
    async fn unreadable_cgroup_counts_as_populated() {
        let group = tempfile::tempdir().unwrap();
        std::fs::create_dir(group.path().join("cgroup.events")).unwrap();
        assert!(is_populated(group.path()).await);
    }

    #[tokio::test]
    async fn process_has_left_when_no_longer_listed() {
        let group = tempfile::tempdir().unwrap();
        std::fs::write(group.path().join("cgroup.procs"), "12\n345\n").unwrap();
        assert!(has_process(group.path(), 345).await);
        assert!(!has_process(group.path(), 34).await);
        returns(left(group.path(), 34)).await;
        returns(left(&group.path().join("gone"), 345)).await;
    }

    #[test]
    fn control_group_path_is_below_root() {
        let group = directory(r"/blixard.slice/blixard-vm-a-b\x2dc-run.service");
        assert_eq!(group, Path::new(r"/sys/fs/cgroup/blixard.slice/blixard-vm-a-b\x2dc-run.service"));
    }
}
