//! Links from a VM's directory to files that are elsewhere, and the owner of a shared volume.

use std::fs::metadata;
use std::io::Error;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use blixard_core::ports::volumes::{VolumeError, VolumeImage};
use blixard_model::codec::HasBacking;
use blixard_model::definition::OwnNumber;
use rustix::fs::{CWD, Mode, OFlags, Uid, fchown, openat, readlinkat, symlinkat};
use rustix::io::Errno;

use super::{Owner, VmDir, unlink};
use crate::disk::disk_error;

const LENT: OFlags = OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC).union(OFlags::NONBLOCK);

impl VmDir {
    /// Creates a symlink at the disk image's path that points to a shared volume provided by the operator.
    pub(crate) fn link(
        &self,
        wanted: &VolumeImage,
        path: &str,
        owner: Option<Owner>,
    ) -> Result<(), VolumeError> {
        if !Path::new(path).exists() || wanted.backing().is_in_place() && wanted.image != path {
            return Err(VolumeError::NotThere { volume: wanted.name.clone(), path: path.to_owned() });
        }
        lend(path, owner, may_run).map_err(disk_error("change the owner of", path.as_ref()))?;
        if wanted.backing().is_in_place() {
            return Ok(());
        }
        self.symlink(&wanted.name, &wanted.image, path, owner)
    }

    pub(crate) fn symlink(
        &self,
        volume: &blixard_model::VolumeName,
        image: &str,
        path: &str,
        owner: Option<Owner>,
    ) -> Result<(), VolumeError> {
        let (dir, name) = self.make_parent(image, owner)?;
        match readlinkat(&dir, name, Vec::new()) {
            Ok(target) if target.to_bytes() == path.as_bytes() => return Ok(()),
            Ok(_) => unlink(&dir, name).map_err(self.refused("remove", image))?,
            Err(Errno::NOENT) => {}
            Err(_) => return Err(VolumeError::Foreign { volume: volume.clone(), image: image.to_owned() }),
        }
        symlinkat(path, &dir, name).map_err(self.refused("link", image))
    }
}

/// Chowns a shared volume's file to a per-VM account, whose UID the operator cannot know in advance. Block devices are
/// accessed through group membership instead. A file is not taken from a VM that may be running, because its hypervisor
/// could not reopen it.
fn lend(path: &str, owner: Option<Owner>, may_run: impl Fn(OwnNumber) -> bool) -> Result<(), Error> {
    let Some(number) = owner.and_then(|owner| owner.own_number) else { return Ok(()) };
    let found = metadata(path)?;
    let open_to_all = |access: u32| found.mode() & access == access;
    if !found.is_file() || open_to_all(0o006) || found.uid() == number.uid() {
        return Ok(());
    }
    if OwnNumber::of_uid(found.uid()).is_some_and(may_run) {
        let taken = "another VM on this host owns the file; run `chmod a+rw` on it to share it between VMs";
        if !open_to_all(0o004) {
            return Err(Error::other(taken));
        }
        // Another VM owns the shared volume's file, which is fine for read-only use. Log a warning, because a
        // hypervisor that needs to write fails without a clear reason.
        tracing::warn!(path, "{taken}; until then this VM can only read it");
        return Ok(());
    }
    let file = openat(CWD, path, LENT, Mode::empty()).map_err(|error| match error {
        Errno::LOOP => Error::other("the path is a symlink; list its target in `shared_volumes`"),
        error => error.into(),
    })?;
    fchown(&file, Some(Uid::from_raw(number.uid())), None).map_err(|error| chown_error(path, error))
}

/// Explains a failure to chown a shared volume's file. A file that was created after the daemon started is read-only to
/// it, because systemd sets up the daemon's writable paths only at its start.
fn chown_error(path: &str, error: Errno) -> Error {
    match error {
        Errno::ROFS => Error::other(format!(
            "the file is read-only for blixardd; restart blixardd now that the file exists, and check that \
             its unit has ReadWritePaths=-{path}"
        )),
        error => error.into(),
    }
}

/// Whether the VM with this Unix account may be running. The account's systemd user record exists only while that is
/// the case.
fn may_run(account: OwnNumber) -> bool {
    Path::new(OwnNumber::RECORDS).join(format!("{}.user", account.uid())).exists()
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, set_permissions, write};
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn read_only_error_suggests_read_write_paths() {
        let message = |error| chown_error("/srv/media.img", error).to_string();
        assert!(message(Errno::ROFS).ends_with("ReadWritePaths=-/srv/media.img"), "{}", message(Errno::ROFS));
        assert!(!message(Errno::PERM).contains("ReadWritePaths"));
    }

    #[test]
    #[ignore = "needs root"]
    fn shared_file_is_not_taken_from_running_vm() {
        let dir = tempfile::tempdir().unwrap();
        let [file, link] = ["media.img", "link.img"].map(|name| dir.path().join(name));
        write(&file, "films").unwrap();
        let uid = || file.metadata().unwrap().uid();
        let (first, second) = (OwnNumber::after(6), OwnNumber::after(7));
        let lend = |path: &Path, to: OwnNumber, runs: bool| {
            let owner = Owner { user: to.uid(), group: to.uid(), own_number: Some(to) };
            lend(path.to_str().unwrap(), Some(owner), |_| runs).map_err(|error| error.to_string())
        };
        set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        symlink(&file, &link).unwrap();
        assert!(lend(&link, first, false).unwrap_err().starts_with("the path is a symlink"));
        assert_eq!(uid(), 0);
        lend(&file, first, true).unwrap();
        assert_eq!(uid(), first.uid());
        assert!(lend(&file, second, true).unwrap_err().starts_with("another VM on this host owns"));
        set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        lend(&file, second, true).unwrap();
        assert_eq!(uid(), first.uid(), "a readable file keeps its owner");
        lend(&file, second, false).unwrap();
        assert_eq!(uid(), second.uid());
    }
}
