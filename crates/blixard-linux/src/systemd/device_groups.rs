//! Supplementary groups that let a per-VM account open its devices.
//!
//! On many hosts, `/dev/kvm` belongs to `kvm` and block devices belong to `disk`. Regardless of its groups, a unit can
//! only open the devices that it lists.

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};

use blixard_core::ports::units::TransientUnit;
use blixard_model::definition::OwnNumber;

use super::settings::Setting;

/// The file mode bits for group read and write permission.
const GROUP_MAY_USE: u32 = 0o060;

/// Returns the supplementary groups that a per-VM account needs for its devices, as a unit setting. An account named in
/// the spec keeps the groups configured on the host.
pub(crate) async fn settings(unit: &TransientUnit) -> Option<Setting> {
    unit.account.as_ref().and_then(OwnNumber::of)?;
    let known = tokio::fs::read_to_string("/etc/group").await.unwrap_or_default();
    let mut groups = Vec::new();
    for device in &unit.devices {
        // A missing device is not an error here: it may be optional.
        let Ok(found) = tokio::fs::metadata(device).await else { continue };
        let is_device = found.file_type().is_char_device() || found.file_type().is_block_device();
        if is_device && found.mode() & GROUP_MAY_USE == GROUP_MAY_USE {
            groups.extend(name_in(&known, found.gid()));
        }
    }
    groups.sort();
    groups.dedup();
    Some(("SupplementaryGroups", groups.into()))
}

/// Returns the name of a non-root group. systemd rejects a GID that has no name.
fn name_in(groups: &str, number: u32) -> Option<String> {
    if number == 0 {
        return None;
    }
    let line = groups.lines().find(|line| line.split(':').nth(2) == Some(&number.to_string()))?;
    line.split(':').next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_is_found_by_gid_except_root() {
        let groups = "root:x:0:\nkvm:x:107:microvm\nkvm7:x:7:\n";
        assert_eq!(name_in(groups, 107).as_deref(), Some("kvm"));
        assert_eq!(name_in(groups, 0), None);
        assert_eq!(name_in(groups, 10), None);
    }
}
