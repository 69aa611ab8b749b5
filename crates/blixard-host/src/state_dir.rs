//! The VM state directories under `<state>/vms`.
//!
//! A guest's files are removed only on request. Otherwise only empty directories are removed.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use blixard_model::{VmId, chain};

use crate::files::{Files, ignore_missing};

/// The VMs that have a state directory. Unreadable directories are skipped until the next daemon start.
pub(crate) async fn all(files: Files<'_>) -> BTreeSet<VmId> {
    let dir = files.layout.vms_dir();
    let listed = files.blocking(move || {
        let tenants = names(Path::new(&dir));
        Ok(tenants.iter().flat_map(|tenant| names(tenant)).filter_map(|name| vm_of(&name)).collect())
    });
    listed.await.unwrap_or_default()
}

fn names(dir: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(dir) {
        Ok(entries) => entries.map_while(Result::ok).map(|entry| entry.path()).collect(),
        // The directory does not exist before the first VM, and stray files are ignored.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Vec::new(),
        Err(error) => {
            tracing::warn!(dir = %dir.display(), error = chain(&error), "cannot list VM state directories");
            Vec::new()
        }
    }
}

fn vm_of(path: &Path) -> Option<VmId> {
    let mut parts = path.iter().rev().map(std::ffi::OsStr::to_str);
    let (name, tenant) = (parts.next()??, parts.next()??);
    format!("{tenant}/{name}").parse().ok()
}

/// Removes a VM's state directory if it is empty except for stale sockets.
pub(crate) async fn remove_empty(files: Files<'_>, vm: &VmId) {
    let state_dir = files.layout.vm_state_dir(vm);
    let dir = state_dir.clone();
    let remove = move || {
        for entry in std::fs::read_dir(&dir)? {
            let entry = entry?;
            if entry.file_type()?.is_socket() {
                std::fs::remove_file(entry.path())?;
            }
        }
        std::fs::remove_dir(dir)
    };
    match files.blocking(remove).await {
        Ok(()) => tracing::info!(%vm, state_dir, "removed the VM's empty state directory"),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
            tracing::info!(%vm, state_dir, "keeping the state directory of a VM that left this host");
        }
        Err(error) => {
            tracing::warn!(%vm, state_dir, error = chain(&error), "cannot remove the VM's state directory");
        }
    }
}

/// Removes a VM's state directory and its contents.
pub(crate) async fn remove(files: Files<'_>, vm: &VmId) -> std::io::Result<()> {
    let state_dir = files.layout.vm_state_dir(vm);
    let dir = state_dir.clone();
    let removed = files.blocking(move || std::fs::remove_dir_all(dir)).await;
    if removed.is_ok() {
        tracing::info!(%vm, state_dir, "removed the VM's files as requested");
    }
    ignore_missing(removed)
}

#[cfg(test)]
mod tests {
    use blixard_core::host::unit::HostLayout;

    use super::*;
    use crate::files::Offload;

    fn files(layout: &HostLayout) -> Files<'_> {
        Files { layout, offload: Offload::Threads }
    }

    fn layout(dir: &Path) -> HostLayout {
        HostLayout { state_dir: dir.to_str().unwrap().to_owned(), ..HostLayout::default() }
    }

    #[tokio::test]
    async fn vm_ids_are_derived_from_directories() {
        let dir = tempfile::tempdir().unwrap();
        for path in ["vms/default/web", "vms/shop/db-1", "vms/shop/NO", "raft/1/2"] {
            std::fs::create_dir_all(dir.path().join(path)).unwrap();
        }
        std::fs::write(dir.path().join("vms/file"), "").unwrap();
        let vms = all(files(&layout(dir.path()))).await;
        assert_eq!(vms, ["default/web", "shop/db-1"].map(|vm| vm.parse().unwrap()).into());
        assert_eq!(all(files(&layout(&dir.path().join("gone")))).await, BTreeSet::new());
    }

    #[tokio::test]
    async fn remove_deletes_files_without_following_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let (layout, vm): (_, VmId) = (layout(dir.path()), "web".parse().unwrap());
        let state_dir = dir.path().join("vms/default/web");
        std::fs::create_dir_all(state_dir.join("deep")).unwrap();
        std::fs::write(state_dir.join("deep/disk"), "precious").unwrap();
        std::fs::create_dir(dir.path().join("other")).unwrap();
        std::fs::write(dir.path().join("other/file"), "").unwrap();
        std::os::unix::fs::symlink(dir.path().join("other"), state_dir.join("link")).unwrap();
        remove(files(&layout), &vm).await.unwrap();
        assert!(!state_dir.exists());
        assert!(dir.path().join("other/file").exists());
        remove(files(&layout), &vm).await.unwrap();
    }

    #[tokio::test]
    async fn remove_empty_keeps_guest_files() {
        let dir = tempfile::tempdir().unwrap();
        let (layout, vm): (_, VmId) = (layout(dir.path()), "web".parse().unwrap());
        let state_dir = dir.path().join("vms/default/web");
        std::fs::create_dir_all(&state_dir).unwrap();
        std::fs::write(state_dir.join("disk"), "precious").unwrap();
        remove_empty(files(&layout), &vm).await;
        assert_eq!(std::fs::read_to_string(state_dir.join("disk")).unwrap(), "precious");
        std::fs::remove_file(state_dir.join("disk")).unwrap();
        drop(std::os::unix::net::UnixListener::bind(state_dir.join("store.sock")).unwrap());
        remove_empty(files(&layout), &vm).await;
        assert!(!state_dir.exists());
        remove_empty(files(&layout), &vm).await;
    }
}
