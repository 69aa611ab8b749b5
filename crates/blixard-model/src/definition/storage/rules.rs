//! The rules for volumes and shares.

use std::collections::BTreeSet;
use std::path::Path;

use super::{FileSystem, Share, ShareProtocol, Storage, VolumeKind};
use crate::definition::input::{duplicate, is_file_name, range, rule_broken};
use crate::definition::{Definition, SpecError};

/// Maximum length of a virtiofs tag in bytes (virtio 1.2, 5.11.4).
const TAG_MAX: usize = 36;

/// Maximum length of a socket name. It is opened relative to its directory, and unix(7) allows 107 bytes for a path.
const SOCKET_MAX: usize = 100;

/// Whether a path is absolute and normalised: no `.`, `..`, redundant slashes or control characters.
pub fn is_plain_directory(path: &str) -> bool {
    let plain = |part: &str| !matches!(part, "" | "." | "..") && !part.chars().any(char::is_control);
    path.len() <= 1024 && path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(plain))
}

/// Whether two paths are equal, or one contains the other.
pub fn paths_overlap(path: &str, other: &str) -> bool {
    Path::new(path).starts_with(other) || Path::new(other).starts_with(path)
}

impl Definition {
    /// Validates all shared directories of a spec.
    pub(in crate::definition) fn check_shares(&self) -> Result<(), SpecError> {
        let (mut tags, mut sockets) = (BTreeSet::new(), BTreeSet::new());
        for (at, Share { tag, source, protocol, socket, .. }) in self.shares.iter().enumerate() {
            if !is_file_name(tag) || tag.len() > TAG_MAX {
                let rule = "a tag has 1 to 36 letters, digits, `-`, `_` or `.`, and must not start with `.`";
                return rule_broken(format!("shares[{at}].tag"), tag, rule);
            }
            if !tags.insert(tag) {
                return duplicate(format!("shares[{at}].tag"), tag);
            }
            if !is_plain_directory(source) && !is_plain_directory(&format!("/{source}")) {
                let rule = "expected a path without `.`, `..` or a trailing slash";
                return rule_broken(format!("shares[{at}].source"), source, rule);
            }
            if *protocol == ShareProtocol::NineP {
                continue;
            }
            let socket = socket.as_deref().unwrap_or_default();
            if !is_file_name(socket) || socket.len() > SOCKET_MAX {
                let rule = "virtiofs needs the name of a socket in the VM's directory, such as `store.sock`";
                return rule_broken(format!("shares[{at}].socket"), &socket, rule);
            }
            if !sockets.insert(socket) {
                return duplicate(format!("shares[{at}].socket"), &socket);
            }
        }
        Ok(())
    }

    pub(in crate::definition) fn check_volumes(&self) -> Result<(), SpecError> {
        let mut seen = BTreeSet::new();
        for (at, volume) in self.storage().enumerate() {
            range(&format!("volumes[{at}].sizeMib"), volume.counted_mib(), 1..=1 << 30)?;
            check_image(at, &volume)?;
            if volume.volume_name().is_none() {
                let rule = "expected lower-case letters, digits and `-`";
                return rule_broken(format!("volumes[{at}].name"), &volume.name, rule);
            }
            if !seen.insert(volume.name.clone()) {
                return duplicate(format!("volumes[{at}].name"), &volume.name);
            }
            let above = |other: &Storage<'_>| paths_overlap(other.backing.path(), volume.backing.path());
            if let Some(other) = self.storage().take(at).find(above) {
                return duplicate(format!("volumes[{at}].image"), &other.backing.path());
            }
            if let Some(label) = &volume.label {
                let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
                let longest = volume.fs_type.map_or(0, FileSystem::label_max);
                if !(1..=longest).contains(&label.len())
                    || !label.bytes().all(plain)
                    || label.starts_with('-')
                {
                    let rule = "a label needs `fsType`, has 1 to 16 letters, digits, `-` or `_` (vfat 11, xfs \
                         12), and must not start with `-`";
                    return rule_broken(format!("volumes[{at}].label"), label, rule);
                }
            }
        }
        Ok(())
    }

    /// Checks that each directory among the volumes belongs to a share that can hold state.
    pub(in crate::definition) fn check_directories(&self) -> Result<(), SpecError> {
        for (at, volume) in self.storage().enumerate().filter(|(_, volume)| volume.backing.is_directory()) {
            let Some((index, share)) =
                self.shares.iter().enumerate().find(|(_, share)| share.backing() == volume.backing)
            else {
                return rule_broken(
                    format!("volumes[{at}].image"),
                    &volume.backing.encode(),
                    "expected the path of a file",
                );
            };
            if share.is_store() || share.read_only && share.backing().is_in_place() {
                return rule_broken(
                    format!("shares[{index}].state"),
                    &true,
                    "only a writable share can hold state",
                );
            }
        }
        Ok(())
    }
}

/// Checks the path of a volume's disk image. A local or shared one may be anywhere on the host. Other images must be
/// in the VM's state directory.
fn check_image(at: usize, volume: &Storage<'_>) -> Result<(), SpecError> {
    let inside = |image: &str| {
        !image.is_empty()
            && !image.split('/').any(|part| {
                // Reject image names of the form `.name.new`, which is the temporary name of a disk image during its
                // creation.
                let half_made = part.strip_circumfix('.', ".new").is_some();
                matches!(part, "" | "." | "..")
                    || half_made
                    || part.len() > 200
                    || part.chars().any(char::is_control)
            })
    };
    let anywhere = matches!(volume.kind, VolumeKind::Shared | VolumeKind::Local);
    let written = volume.backing.encode();
    let path = if volume.kind == VolumeKind::Local { volume.backing.path() } else { &written };
    if inside(if anywhere { path.trim_prefix('/') } else { path }) && written.len() <= 1024 {
        return Ok(());
    }
    let rule = if written.split('/').any(|part| matches!(part, "." | "..")) {
        "write the path without `.` and `..`"
    } else if anywhere {
        "expected an absolute path, or one inside the VM's state directory"
    } else {
        "expected a path inside the VM's state directory"
    };
    rule_broken(format!("volumes[{at}].image"), &written, rule)
}
