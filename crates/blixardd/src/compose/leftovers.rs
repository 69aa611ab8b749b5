//! What a machine has of a cluster that it is not in: guests, closures, volumes, keys.
//!
//! Owns: that a cluster is neither founded nor joined over them. The disk with the log may not be mounted, and a new
//! cluster would end what runs, collect what is kept, or take a volume for its own.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use blixard_core::ports::units::UnitManager as _;
use blixard_pki::KeyFiles;
use blixard_systemd::Systemd;
use blixard_types::lease_watchdog::EPOCHS_DIR;

use super::RunError;
use crate::config::Config;
use crate::identity::IdentityError;

/// Refuses to begin in a cluster over any of them, the keys aside.
pub(super) async fn none(config: &Config) -> Result<(), RunError> {
    no_vms(config).await?;
    Ok(no_roots(&config.nix.gc_roots, &config.storage.data_dir)?)
}

/// Refuses to do so over guests and what is theirs. Closures do no harm where it is known that their cluster is over.
pub(super) async fn no_vms(config: &Config) -> Result<(), RunError> {
    let data_dir = &config.storage.data_dir;
    no_guests(data_dir).await?;
    Ok(no_volumes(&config.host.state_dir, data_dir)?)
}

/// Guests that run before this node is in a cluster are another's: it would take them for its own, or end them
/// and tell the holder of their lease that nobody waits for it.
async fn no_guests(data_dir: &Path) -> Result<(), RunError> {
    let guests = Systemd::connect().await?.observe().await?;
    if guests.is_empty() {
        return Ok(());
    }
    // systemd lists units as it likes.
    let mut guests: Vec<String> = guests.into_iter().map(|unit| unit.vm.to_string()).collect();
    guests.sort_unstable();
    Err(IdentityError::Guests { guests, data_dir: data_dir.to_owned() }.into())
}

/// Closures that are kept for vms, or were built for them, before there is a cluster are another's, whose log is not there.
fn no_roots(roots: &Path, data_dir: &Path) -> Result<(), IdentityError> {
    let kept = ["vms", "builds"].map(|dir| roots.join(dir)).into_iter().find(|dir| has_files(dir));
    match kept {
        Some(roots) => Err(IdentityError::Roots { roots, data_dir: data_dir.to_owned() }),
        None => Ok(()),
    }
}

/// So are volumes. Their lives are counted by the log that is not there.
fn no_volumes(state_dir: &Path, data_dir: &Path) -> Result<(), IdentityError> {
    let register = state_dir.join("volumes");
    if !has_files(&register) {
        return Ok(());
    }
    Err(IdentityError::Volumes { register, images: state_dir.join("vms"), data_dir: data_dir.to_owned() })
}

/// A founder makes its keys once it has a log. With the keys of another cluster it would speak for that one.
pub(super) fn no_keys(data_dir: &Path) -> Result<(), IdentityError> {
    let keys = KeyFiles::below(data_dir);
    if !keys.are_there() {
        return Ok(());
    }
    Err(IdentityError::Keys { keys: keys.dir().to_owned(), data_dir: data_dir.to_owned() })
}

/// Whether there is anything but folders below it.
fn has_files(dir: &Path) -> bool {
    let below = fs::read_dir(dir).into_iter().flatten().flatten();
    below.into_iter().any(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => has_files(&entry.path()),
        _ => true,
    })
}

/// Another cluster's epochs say nothing of this one's, which begin anew. Only once it is certain that it begins: until then
/// they may be of a cluster whose log comes back.
pub(super) fn forget_epochs() -> std::io::Result<()> {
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
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_machine_that_keeps_closures_of_vms_founds_no_cluster() {
        let (roots, data_dir) = (tempfile::tempdir().unwrap(), Path::new("/var/lib/blixard"));
        no_roots(roots.path(), data_dir).unwrap();
        // What a vm that is gone, and an upload, leave.
        fs::create_dir_all(roots.path().join("vms/default/web")).unwrap();
        fs::create_dir_all(roots.path().join("uploads/call")).unwrap();
        symlink("/nix/store/x", roots.path().join("uploads/call/x")).unwrap();
        no_roots(roots.path(), data_dir).unwrap();
        for kept in ["vms/default/web/1", "builds/0a/default/web"] {
            let link = roots.path().join(kept);
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            symlink("/nix/store/x", &link).unwrap();
            let refused = no_roots(roots.path(), data_dir).unwrap_err();
            assert!(matches!(refused, IdentityError::Roots { .. }), "{kept}");
            fs::remove_file(link).unwrap();
        }
    }

    #[test]
    fn a_machine_that_has_volumes_of_vms_begins_in_no_cluster() {
        let (state_dir, data_dir) = (tempfile::tempdir().unwrap(), Path::new("/var/lib/blixard"));
        no_volumes(state_dir.path(), data_dir).unwrap();
        let entry = state_dir.path().join("volumes/default/web/data.json");
        fs::create_dir_all(entry.parent().unwrap()).unwrap();
        no_volumes(state_dir.path(), data_dir).unwrap();
        fs::write(entry, "{}").unwrap();
        let refused = no_volumes(state_dir.path(), data_dir).unwrap_err();
        assert!(matches!(refused, IdentityError::Volumes { .. }), "{refused}");
    }

    #[test]
    fn a_machine_with_the_keys_of_a_cluster_and_without_its_log_founds_none() {
        let data_dir = tempfile::tempdir().unwrap();
        no_keys(data_dir.path()).unwrap();
        // Asked for by a join that was refused: it is nobody's yet.
        KeyFiles::below(data_dir.path()).next_key().unwrap();
        no_keys(data_dir.path()).unwrap();
        for file in ["node.pem", "ca.key"] {
            let file = data_dir.path().join("pki").join(file);
            fs::write(&file, "").unwrap();
            let refused = no_keys(data_dir.path()).unwrap_err();
            assert!(matches!(refused, IdentityError::Keys { .. }), "{refused}");
            fs::remove_file(file).unwrap();
        }
    }
}
