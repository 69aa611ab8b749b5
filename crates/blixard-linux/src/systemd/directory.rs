//! Creates a VM's working directory and assigns it to the VM's account.
//!
//! Accounts come from `/etc/passwd` and `/etc/group`, or are per-VM accounts.

use std::fs;
use std::io::{Error, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, lchown};
use std::path::Path;

use blixard_core::ports::units::UnitError;
use blixard_model::definition::Account;

/// File mode of the directories above a VM's directory: others may traverse but not list them.
const PASSAGE: u32 = 0o711;
const PRIVATE: u32 = 0o700;

/// Creates a directory, and its parents, that only `account` (by default the daemon's user) can enter. Existing
/// contents are chowned too.
pub(crate) async fn prepare(path: &str, account: Option<&Account>) -> Result<(), UnitError> {
    let refused = |path: &str, cause| UnitError::Directory { path: path.to_owned(), cause };
    let (path, account) = (path.to_owned(), account.cloned());
    let named = path.clone();
    let done = tokio::task::spawn_blocking(move || {
        let directory = Path::new(&path);
        let owner = match &account {
            Some(account) => crate::account::numbers(account)?,
            None => daemon_ids().map_err(|cause| refused("/proc/self", cause))?,
        };
        hand_over(directory, owner).map_err(|cause| refused(&path, cause))?;
        match account.and_then(|_| closed_above(directory)) {
            Some(closed) => {
                let why = "the VM's account cannot traverse it (no execute permission for others)";
                Err(refused(&closed.display().to_string(), Error::new(ErrorKind::PermissionDenied, why)))
            }
            None => Ok(()),
        }
    });
    done.await.unwrap_or_else(|panic| Err(refused(&named, Error::other(panic))))
}

/// Creates a private directory and its parents if needed, and chowns it recursively.
pub(crate) fn hand_over(directory: &Path, owner: (u32, u32)) -> Result<(), Error> {
    make(directory).and_then(|()| chown_tree(directory, owner))
}

/// Returns the nearest ancestor that other users cannot traverse.
fn closed_above(path: &Path) -> Option<&Path> {
    let closed = |above: &&Path| fs::metadata(above).is_ok_and(|found| found.mode() & 0o001 == 0);
    path.ancestors().skip(1).filter(|above| !above.as_os_str().is_empty()).find(closed)
}

/// The daemon's UID and GID.
fn daemon_ids() -> Result<(u32, u32), Error> {
    let metadata = fs::metadata("/proc/self")?;
    Ok((metadata.uid(), metadata.gid()))
}

/// Creates a directory for a VM. Modes are set explicitly, because the daemon's umask may clear bits.
fn make(path: &Path) -> Result<(), Error> {
    if path.is_dir() {
        return Ok(());
    }
    let missing: Vec<&Path> = path.ancestors().take_while(|above| !above.is_dir()).collect();
    for directory in missing.into_iter().rev() {
        let mode = if directory == path { PRIVATE } else { PASSAGE };
        match fs::DirBuilder::new().mode(PRIVATE).create(directory) {
            // Another VM of the tenant is starting concurrently, and has just created the directory.
            Err(error) if error.kind() == ErrorKind::AlreadyExists && directory.is_dir() => {}
            made => made?,
        }
        fs::set_permissions(directory, fs::Permissions::from_mode(mode))?;
    }
    Ok(())
}

/// Chowns a tree, unless its root already has that owner. Symlinks are not followed. The VM is not running, so the tree
/// cannot change concurrently.
fn chown_tree(path: &Path, owner: (u32, u32)) -> Result<(), Error> {
    let metadata = fs::symlink_metadata(path)?;
    if (metadata.uid(), metadata.gid()) == owner {
        return Ok(());
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            chown_tree(&entry?.path(), owner)?;
        }
    }
    lchown(path, Some(owner.0), Some(owner.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn working_directory_is_private() {
        let base = tempfile::tempdir().unwrap();
        let path = base.path().join("vms/acme/web");
        prepare(path.to_str().unwrap(), None).await.unwrap();
        prepare(path.to_str().unwrap(), None).await.unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o7777, 0o700);
        let above = path.parent().unwrap().metadata().unwrap().permissions().mode();
        assert_eq!(above & 0o7777, 0o711, "parents must be traversable");
    }

    #[tokio::test]
    async fn creation_error_names_directory() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().join("below").to_str().unwrap().to_owned();
        let error = prepare(&path, None).await.unwrap_err();
        assert_eq!(error.to_string(), format!("cannot create the directory {path}"));
    }

    #[tokio::test]
    async fn missing_account_is_named() {
        let base = tempfile::tempdir().unwrap();
        let account = |user: &str, group: &str| Account { user: user.to_owned(), group: group.to_owned() };
        for (account, message) in [
            (account("no-such-user", "root"), "there is no user no-such-user on this host"),
            (account("root", "no-such-group"), "there is no group no-such-group on this host"),
        ] {
            let path = base.path().join("web");
            let error = prepare(path.to_str().unwrap(), Some(&account)).await.unwrap_err();
            assert_eq!(error.to_string(), message);
            assert!(!path.exists());
        }
    }

    #[test]
    fn untraversable_ancestor_is_found() {
        let base = tempfile::tempdir().unwrap();
        std::fs::set_permissions(base.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let path = base.path().join("state/vms/acme/web");
        make(&path).unwrap();
        // In a Nix build, the temporary directory is itself closed to others.
        assert_eq!(closed_above(&path), closed_above(base.path()));
        let state = base.path().join("state");
        std::fs::set_permissions(&state, fs::Permissions::from_mode(0o700)).unwrap();
        assert_eq!(closed_above(&path), Some(state.as_path()));
    }

    #[test]
    #[ignore = "needs root"]
    fn chown_is_recursive_and_ignores_symlink_targets() {
        let base = tempfile::tempdir().unwrap();
        let state_dir = base.path().join("home");
        std::fs::create_dir_all(state_dir.join("deep")).unwrap();
        std::fs::write(state_dir.join("deep/disk.img"), "").unwrap();
        std::fs::write(base.path().join("outside"), "").unwrap();
        std::os::unix::fs::symlink("../outside", state_dir.join("link")).unwrap();
        chown_tree(&state_dir, (4321, 1234)).unwrap();
        let owner = |path: &Path| {
            let found = fs::symlink_metadata(path).unwrap();
            (found.uid(), found.gid())
        };
        for path in ["", "deep", "deep/disk.img", "link"] {
            assert_eq!(owner(&state_dir.join(path)), (4321, 1234), "{path}");
        }
        assert_eq!(owner(&base.path().join("outside")), daemon_ids().unwrap());
    }
}
