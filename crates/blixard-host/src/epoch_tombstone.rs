//! Epoch tombstones. One file per VM records the highest epoch (placement number) that has ended on this host.
//! `blixard-lease run` refuses to start that epoch or an older one.
//!
//! The files are under `/run`, so they outlive the daemon and are gone after a reboot, when nothing runs.
//!
//! A tombstone is written before the unit's final stop, and therefore before the VM is reported as stopped. A start
//! that was requested earlier finds the tombstone and executes nothing, however late it runs. Tombstones are not
//! removed, because a VM's epochs only increase, even across its deletion.

use std::fs::Permissions;
use std::io::{Error, ErrorKind, Result, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use blixard_model::lease_watchdog::{EPOCHS_LEASED, epoch_over, stop_mark};
use blixard_model::{Epoch, VmId};

use crate::files::{Files, ignore_missing};

/// Makes temporary file names unique, because several VMs may end concurrently.
static NEXT: AtomicU64 = AtomicU64::new(0);

/// Records that all epochs of the VM up to `epoch` have ended.
pub(crate) async fn end(files: Files<'_>, vm: &VmId, epoch: Epoch) -> Result<()> {
    raise(files, files.layout.epoch_mark(vm), epoch).await
}

/// Records that a reserved epoch of the VM is assigned, so that its unit boots the guest if it restarts.
pub(crate) async fn activate(files: Files<'_>, vm: &VmId, epoch: Epoch) -> Result<()> {
    raise(files, files.layout.activation_mark(vm), epoch).await
}

/// Keeps systemd from restarting the VM when this process exits. The daemon may be too late to stop the unit.
pub(crate) async fn stopping(files: Files<'_>, vm: &VmId, main_pid: u32) -> Result<()> {
    let mark = stop_mark(files.layout.epoch_mark(vm).as_ref());
    files.blocking(move || write(&mark, &main_pid.to_string())).await
}

async fn raise(files: Files<'_>, mark: String, epoch: Epoch) -> Result<()> {
    let raise = move || if has_reached(&mark, epoch)? { Ok(()) } else { replace(&mark, &epoch.to_string()) };
    files.blocking(raise).await
}

/// Writes atomically, because a truncated number would be another epoch.
pub(crate) fn replace(mark: &str, text: &str) -> Result<()> {
    // The temporary name cannot extend the unit's name, which may already have the maximum length.
    let next = format!(".next-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    let next = Path::new(mark).with_file_name(next);
    let made = write(&next, text).and_then(|()| std::fs::rename(&next, mark));
    // Remove the temporary file after a failure, or each attempt on a full file system would leave one behind.
    made.inspect_err(|_| drop(std::fs::remove_file(&next)))
}

/// Whether the VM's placement with this epoch number has ended on this host.
pub(crate) async fn is_over(files: Files<'_>, vm: &VmId, epoch: Epoch) -> Result<bool> {
    let mark = files.layout.epoch_mark(vm);
    files.blocking(move || has_reached(&mark, epoch)).await
}

/// Creates the marker file that stops VMs from starting on this host without a lease. Returns whether the file is new.
pub(crate) async fn leased(files: Files<'_>) -> Result<bool> {
    let mark = format!("{}/{EPOCHS_LEASED}", files.layout.epochs_dir);
    let create = move || {
        if Path::new(&mark).try_exists()? { Ok(false) } else { write(mark.as_ref(), "").map(|()| true) }
    };
    files.blocking(create).await
}

/// Removes the marker file that stops VMs from starting without a lease, for a single host that has no lease watchdog.
pub(crate) async fn not_leased(files: Files<'_>) -> Result<()> {
    let mark = format!("{}/{EPOCHS_LEASED}", files.layout.epochs_dir);
    files.blocking(move || ignore_missing(std::fs::remove_file(mark))).await
}

fn has_reached(mark: &str, epoch: Epoch) -> Result<bool> {
    match std::fs::read_to_string(mark) {
        Ok(text) => {
            Ok(epoch <= epoch_over(&text).map_err(|error| Error::new(ErrorKind::InvalidData, error))?)
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Writes a world-readable file regardless of the umask, because `blixard-lease run` reads it as the VM's account.
fn write(path: &Path, text: &str) -> Result<()> {
    // Normally systemd creates this directory for the daemon's unit.
    if let Some(dir) = path.parent().filter(|dir| !dir.is_dir()) {
        std::fs::create_dir_all(dir)?;
        std::fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    }
    let mut file = std::fs::File::create(path)?;
    file.set_permissions(Permissions::from_mode(0o644))?;
    file.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use blixard_core::host::unit::HostLayout;

    use super::*;
    use crate::files::Offload;

    fn layout(dir: &Path) -> HostLayout {
        let epochs_dir = dir.join("epochs").to_str().unwrap().to_owned();
        HostLayout { epochs_dir, ..HostLayout::default() }
    }

    fn files(layout: &HostLayout) -> Files<'_> {
        Files { layout, offload: Offload::Threads }
    }

    #[tokio::test]
    async fn tombstone_covers_earlier_epochs_and_never_decreases() {
        let dir = tempfile::tempdir().unwrap();
        let (layout, vm): (_, VmId) = (layout(dir.path()), "a-b/web".parse().unwrap());
        assert!(!is_over(files(&layout), &vm, Epoch(1)).await.unwrap());
        for epoch in [3, 2, 3] {
            end(files(&layout), &vm, Epoch(epoch)).await.unwrap();
            assert!(is_over(files(&layout), &vm, Epoch(3)).await.unwrap());
        }
        assert!(is_over(files(&layout), &vm, Epoch(1)).await.unwrap());
        assert!(!is_over(files(&layout), &vm, Epoch(4)).await.unwrap());
        assert!(!is_over(files(&layout), &"a-b/db".parse().unwrap(), Epoch(1)).await.unwrap());
        let found: Vec<_> = std::fs::read_dir(&layout.epochs_dir).unwrap().collect();
        assert_eq!(found.len(), 1, "a temporary file remains: {found:?}");
    }

    #[tokio::test]
    async fn tombstone_supports_longest_unit_name() {
        let dir = tempfile::tempdir().unwrap();
        let layout = layout(dir.path());
        let named = |dashes: usize| format!("t{}x/v", "-".repeat(dashes)).parse::<VmId>().ok();
        let longest = (0..70).rev().find_map(named).unwrap();
        end(files(&layout), &longest, Epoch(1)).await.unwrap();
        assert!(is_over(files(&layout), &longest, Epoch(1)).await.unwrap());
    }

    #[tokio::test]
    async fn corrupt_tombstone_is_error() {
        let dir = tempfile::tempdir().unwrap();
        let (layout, vm): (_, VmId) = (layout(dir.path()), "web".parse().unwrap());
        end(files(&layout), &vm, Epoch(3)).await.unwrap();
        std::fs::write(layout.epoch_mark(&vm), "three").unwrap();
        assert!(is_over(files(&layout), &vm, Epoch(4)).await.is_err());
        assert!(end(files(&layout), &vm, Epoch(4)).await.is_err());
    }

    #[tokio::test]
    async fn leased_reports_whether_marker_is_new() {
        let dir = tempfile::tempdir().unwrap();
        let layout = layout(dir.path());
        not_leased(files(&layout)).await.unwrap();
        assert!(leased(files(&layout)).await.unwrap());
        assert!(!leased(files(&layout)).await.unwrap());
        not_leased(files(&layout)).await.unwrap();
        assert!(leased(files(&layout)).await.unwrap());
    }
}
