//! Finds out whether a backup would be lost together with its host, or even with its volume's disk.

use std::path::{Path, PathBuf};

use blixard_core::data::state::{Backend, Medium, Repository};

use crate::places::MountTable;

/// `None` if the repository is on another machine.
pub(super) fn of(repository: &Repository, volumes: &[PathBuf], mounts: &MountTable) -> Option<Medium> {
    if repository.backend() != Backend::Directory {
        return None;
    }
    let mount_of = |path: &Path| {
        mounts.containing(&path.canonicalize().unwrap_or_else(|_| path.to_owned()).to_string_lossy())
    };
    let mount = mount_of(Path::new(&repository.url))?;
    if mount.is_on_network() {
        return None;
    }
    let is_shared =
        volumes.iter().filter_map(|volume| mount_of(volume)).any(|other| other.disk() == mount.disk());
    Some(if is_shared { Medium::VolumeDisk } else { Medium::HostDisk })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_judged_by_its_file_system() {
        let mounts = MountTable::parse(
            "1 0 8:1 / / rw - ext4 /dev/sda rw\n2 1 8:16 / /x/usb rw - ext4 /dev/sdb rw\n3 1 0:50 / /x/nas rw - nfs4 nas:/ rw\n\
             4 1 0:51 / /x/data rw - zfs tank/data rw\n5 1 0:52 / /x/copies rw - zfs tank/copies rw",
        );
        for (url, volume, expected) in [
            ("/x/backups", "/x/vms/data.img", Some(Medium::VolumeDisk)),
            ("/x/backups", "/x/data/wiki", Some(Medium::HostDisk)),
            ("/x/usb/backups", "/x/vms/data.img", Some(Medium::HostDisk)),
            ("/x/copies/backups", "/x/data/wiki", Some(Medium::VolumeDisk)),
            ("/x/nas/backups", "/x/vms/data.img", None),
            ("s3:https://example.org/backups", "/x/vms/data.img", None),
        ] {
            let repository =
                serde_json::from_value(serde_json::json!({ "url": url, "secret": "s" })).unwrap();
            assert_eq!(of(&repository, &[volume.into()], &mounts), expected, "{url} {volume}");
        }
    }
}
