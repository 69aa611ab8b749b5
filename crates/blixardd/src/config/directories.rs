//! The host's storage: `[host.shared_directories]`, which VMs may share in addition to the Nix store, and `[host.ceph]`.
//! Also checks that VMs cannot replace the files of `[host.shared_volumes]`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use blixard_core::deploy::validate::HIDDEN;
use blixard_core::model::DirectoryUse;
use blixard_model::codec::host::encode_image_directory;
use blixard_model::definition::is_plain_directory;
use blixard_storage::{CephAccess, MountTable};
use serde::Deserialize;

use super::{Config, Host, InvalidKey, SharedVolume, ensure, ensure_absolute, invalid};

const SPELLING: &str = "must be an absolute path without `.`, `..` or a trailing slash";
const EXPOSED: &str = "which VMs can write to: a VM could replace it with a symlink";

/// The access that VMs have to a shared host directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct SharedDirectory {
    pub(crate) writable: bool,
    /// Whether every host that lists the directory has the same files in it. By default, a network file system does.
    pub(crate) same_on_all_hosts: Option<bool>,
}

/// The writable directories that keep no VM on this host. Unlike a directory, `mounts` can be read while a file server is down.
pub(crate) fn portable(
    directories: &BTreeMap<String, SharedDirectory>,
    mounts: &MountTable,
) -> BTreeSet<String> {
    let found = directories.iter().filter(|(path, directory)| {
        directory.writable && directory.same_on_all_hosts.unwrap_or_else(|| mounts.is_on_network(path))
    });
    found.map(|(path, _)| path.clone()).collect()
}

/// The directories that may be shared with guests or hold images, in the form reported to the cluster.
pub(crate) fn uses(host: &Host) -> BTreeMap<String, DirectoryUse> {
    let allowed =
        |shared: &SharedDirectory| if shared.writable { DirectoryUse::Write } else { DirectoryUse::Read };
    let images =
        host.image_directories.iter().map(|path| (encode_image_directory(path), DirectoryUse::Write));
    let shares = host.shared_directories.iter().map(|(path, shared)| (path.clone(), allowed(shared)));
    shares.chain(images).collect()
}

/// Validates the shared directories and volumes, and `virtiofsd_command`.
pub(super) fn check(config: &Config) -> Result<(), InvalidKey> {
    let host = &config.host;
    ensure_absolute("host.virtiofsd_command", host.virtiofsd_command.as_deref())?;
    let reserved = [&config.storage.data_dir, &host.state_dir, &host.credentials_dir, &host.runtime_dir];
    let wrong = |path: &String| {
        if !is_plain_directory(path) {
            return Some(format!("{path:?} {SPELLING}"));
        }
        if let Some(directory) = reserved.iter().find(|directory| overlap(directory, Path::new(path))) {
            return Some(format!("{path} overlaps Blixard's own directory {}", directory.display()));
        }
        // Reject a shared directory below a writable one, because a VM could replace it with a symlink.
        let above = |(other, shared): &(&String, &SharedDirectory)| {
            shared.writable && *other != path && Path::new(path).starts_with(other)
        };
        let (above, _) = host.shared_directories.iter().find(above)?;
        Some(format!("{path} is below {above}, {EXPOSED}"))
    };
    if let Some(reason) = host.shared_directories.keys().find_map(wrong) {
        return invalid("host.shared_directories", reason);
    }
    let hidden = |path: &String| {
        let above = HIDDEN.iter().chain(&["/dev"]).find(|above| Path::new(path).starts_with(above))?;
        Some(format!("{path} is in {above}, where hypervisors cannot open an image"))
    };
    if let Some(reason) = host.image_directories.iter().find_map(|path| wrong(path).or_else(|| hidden(path)))
    {
        return invalid("host.image_directories", reason);
    }
    volume_problem(host).map_or(Ok(()), |reason| invalid("host.shared_volumes", reason))
}

/// Checks that no VM can replace a shared volume's file. The daemon changes the owner of a volume's file to the VM's
/// account, so a symlink would hand over any file.
fn volume_problem(host: &Host) -> Option<String> {
    let vms_dir = host.state_dir.join("vms");
    let shared = host.shared_directories.iter().filter(|(_, shared)| shared.writable);
    let written: Vec<&Path> = shared.map(|(path, _)| Path::new(path)).chain([vms_dir.as_path()]).collect();
    host.shared_volumes.values().find_map(|SharedVolume { path, .. }| {
        let shown = path.display().to_string();
        if !is_plain_directory(&shown) {
            return Some(format!("{shown:?} {SPELLING}"));
        }
        let above = written.iter().find(|above| path.starts_with(above))?;
        Some(format!("{shown} is below {}, {EXPOSED}", above.display()))
    })
}

fn overlap(directory: &Path, path: &Path) -> bool {
    directory.starts_with(path) || path.starts_with(directory)
}

pub(super) fn check_ceph(ceph: &CephAccess) -> Result<(), InvalidKey> {
    ensure_absolute("host.ceph.config", Some(&ceph.config))?;
    ensure_absolute("host.ceph.keyring", Some(&ceph.keyring))?;
    ensure(!ceph.user.starts_with("client."), "host.ceph.user", "must be the name without `client.`")?;
    // Both become part of option strings.
    for (key, name) in [("host.ceph.user", &ceph.user), ("host.ceph.pool", &ceph.pool)] {
        let is_plain = name.chars().all(|letter| letter.is_ascii_alphanumeric() || "_-.".contains(letter));
        ensure(is_plain && !name.is_empty(), key, "must be a name of letters, digits, `_`, `-` and `.`")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_mount_decides_unless_the_host_declares() {
        let mounts = MountTable::parse(
            "20 1 8:1 / / rw - ext4 /dev/a rw\n\
             21 20 0:5 / /my\\040nas rw - autofs auto rw\n\
             22 21 0:6 / /my\\040nas rw - nfs4 nas:/ rw\n\
             23 22 8:2 / /my\\040nas/disk rw - xfs /dev/b rw\n",
        );
        let declared = [
            ("/my nas/a", None),
            ("/my nas/disk/a", None),
            ("/my nas/own", Some(false)),
            ("/my nas2", None),
            ("/synced", Some(true)),
        ];
        let directories = declared.map(|(path, same_on_all_hosts)| {
            (path.to_owned(), SharedDirectory { writable: true, same_on_all_hosts })
        });
        assert_eq!(Vec::from_iter(portable(&directories.into(), &mounts)), ["/my nas/a", "/synced"]);
    }

    #[test]
    fn unusable_value_is_refused_by_its_key() {
        for (key, value) in
            [("keyring", "key"), ("user", "client.blixard"), ("pool", "a:conf=b"), ("pool", "")]
        {
            let access = toml::from_str(&format!("{key} = {value:?}")).unwrap();
            assert_eq!(check_ceph(&access).unwrap_err().key, format!("host.ceph.{key}"));
        }
        assert!(check_ceph(&CephAccess::default()).is_ok());
    }
}
