//! Detects leftovers of another cluster on this machine: guests, closures, volumes and keys.
//!
//! A node must not bootstrap or join a cluster on top of them. The disk with the log may just not be mounted, and a new
//! cluster would stop the guests, collect the closures or reuse the volumes.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use blixard_core::ports::units::UnitManager as _;
use blixard_linux::systemd::Systemd;
use blixard_model::lease_watchdog::EPOCHS_DIR;
use blixard_pki::KeyFiles;

use super::RunError;
use crate::config::Config;
use crate::identity::IdentityError;

/// Fails if the host has guests, volumes or closures left over from another cluster.
pub(super) async fn none(config: &Config) -> Result<(), RunError> {
    no_vms(config).await?;
    Ok(no_roots(&config.nix.gc_roots, &config.storage.data_dir)?)
}

/// Fails if guests or volumes of another cluster are left on this machine. Leftover Nix closures are harmless once
/// their cluster is known to be gone.
pub(crate) async fn no_vms(config: &Config) -> Result<(), RunError> {
    let data_dir = &config.storage.data_dir;
    no_guests(data_dir).await?;
    Ok(no_volumes(&config.host.state_dir, data_dir)?)
}

/// Fails if guests are running. Guests that run before this node is in a cluster belong to another cluster. This node
/// would adopt or stop them, and disarm their lease watchdog.
async fn no_guests(data_dir: &Path) -> Result<(), RunError> {
    let guests = Systemd::connect().await?.observe().await?;
    if guests.is_empty() {
        return Ok(());
    }
    // Sort the names, because systemd lists units in no particular order.
    let mut guests: Vec<String> = guests.into_iter().map(|unit| unit.vm.to_string()).collect();
    guests.sort_unstable();
    Err(IdentityError::Guests { guests, data_dir: data_dir.to_owned() }.into())
}

/// Fails if Nix GC roots of VMs or builds exist before this node is in a cluster. They belong to another cluster, whose
/// Raft log is missing.
fn no_roots(roots: &Path, data_dir: &Path) -> Result<(), IdentityError> {
    let kept = ["vms", "builds"].map(|dir| roots.join(dir)).into_iter().find(|dir| has_files(dir));
    match kept {
        Some(roots) => Err(IdentityError::Roots { roots, data_dir: data_dir.to_owned() }),
        None => Ok(()),
    }
}

/// Fails if volumes exist before this node is in a cluster. They belong to another cluster, and only that cluster's log
/// records which VM placement each was created for.
fn no_volumes(state_dir: &Path, data_dir: &Path) -> Result<(), IdentityError> {
    let register = state_dir.join("volumes");
    if !has_files(&register) {
        return Ok(());
    }
    Err(IdentityError::Volumes { register, images: state_dir.join("vms"), data_dir: data_dir.to_owned() })
}

/// Fails if TLS keys exist without a Raft log. A node that creates a cluster writes its log before its keys, so such
/// keys are left over. With them, this node would impersonate another cluster.
pub(super) fn no_keys(data_dir: &Path) -> Result<(), IdentityError> {
    let keys = KeyFiles::below(data_dir);
    if !keys.exist() {
        return Ok(());
    }
    Err(IdentityError::Keys { keys: keys.dir().to_owned(), data_dir: data_dir.to_owned() })
}

/// Whether the directory tree contains anything other than directories.
fn has_files(dir: &Path) -> bool {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| !entry.file_type().is_ok_and(|kind| kind.is_dir()) || has_files(&entry.path()))
}

/// Removes the files that record which epochs have ended, because a new cluster numbers placements from the start. Call
/// this only once the node is certain to enter a new cluster: until then, the old Raft log may come back.
pub(super) fn clear_epoch_tombstones() -> std::io::Result<()> {
    let marks = match fs::read_dir(EPOCHS_DIR) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        marks => marks?,
    };
    for mark in marks {
        fs::remove_file(mark?.path())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn leftover_gc_roots_prevent_bootstrap() {
        let (roots, data_dir) = (tempfile::tempdir().unwrap(), Path::new("/var/lib/blixard"));
        no_roots(roots.path(), data_dir).unwrap();
        // A deleted VM leaves an empty directory, and an upload leaves a root. Neither counts.
        fs::create_dir_all(roots.path().join("vms/default/web")).unwrap();
        fs::create_dir_all(roots.path().join("uploads/call")).unwrap();
        symlink("/nix/store/x", roots.path().join("uploads/call/x")).unwrap();
        no_roots(roots.path(), data_dir).unwrap();
        for kept in ["vms/default/web/1", "builds/0a/default/web"] {
            let link = roots.path().join(kept);
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            symlink("/nix/store/x", &link).unwrap();
            let refused = no_roots(roots.path(), data_dir).unwrap_err();
            assert_matches!(refused, IdentityError::Roots { .. }, "{kept}");
            fs::remove_file(link).unwrap();
        }
    }

    #[test]
    fn leftover_volumes_prevent_bootstrap_and_join() {
        let (state_dir, data_dir) = (tempfile::tempdir().unwrap(), Path::new("/var/lib/blixard"));
        no_volumes(state_dir.path(), data_dir).unwrap();
        let entry = state_dir.path().join("volumes/default/web/data.json");
        fs::create_dir_all(entry.parent().unwrap()).unwrap();
        no_volumes(state_dir.path(), data_dir).unwrap();
        fs::write(entry, "{}").unwrap();
        let refused = no_volumes(state_dir.path(), data_dir).unwrap_err();
        assert_matches!(refused, IdentityError::Volumes { .. }, "{refused}");
    }

    #[test]
    fn leftover_keys_prevent_bootstrap() {
        let data_dir = tempfile::tempdir().unwrap();
        no_keys(data_dir.path()).unwrap();
        // A key from a rejected join belongs to no cluster.
        KeyFiles::below(data_dir.path()).next_key().unwrap();
        no_keys(data_dir.path()).unwrap();
        for file in ["node.pem", "ca.key"] {
            let file = data_dir.path().join("pki").join(file);
            fs::write(&file, "").unwrap();
            let refused = no_keys(data_dir.path()).unwrap_err();
            assert_matches!(refused, IdentityError::Keys { .. }, "{refused}");
            fs::remove_file(file).unwrap();
        }
    }
}
