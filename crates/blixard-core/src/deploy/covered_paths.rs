//! Finds the directories of a guest that lose their files, because another volume holds them after a deployment.

use std::collections::BTreeMap;
use std::path::Path;

use blixard_model::VolumeName;

use super::validate::ValidatedVm;
use crate::model::ClusterState;

/// A volume whose own mount point changes is reported elsewhere, and so is one that starts empty in place of another.
pub(super) fn of(
    state: &ClusterState,
    ValidatedVm { vm, spec, definition, .. }: &ValidatedVm,
) -> Vec<String> {
    let owner = state.data_owner(vm);
    let mount_points = state.mount_points(owner);
    let has_data = |name: &VolumeName| state.volume_record(owner, name).is_some();
    let before: BTreeMap<&Path, &VolumeName> = (mount_points.iter())
        .filter(|(name, _)| has_data(name))
        .map(|(name, path)| (Path::new(*path), *name))
        .collect();
    let storage: Vec<_> = definition.storage().collect();
    let after: BTreeMap<&Path, _> =
        storage.iter().filter_map(|volume| Some((Path::new(volume.mount_point?), volume))).collect();
    let earlier_name = |name: &str| Some(state.record_for(owner, spec, &name.parse().ok()?)?.0);
    let is_kept = |old: &VolumeName| storage.iter().any(|volume| earlier_name(&volume.name) == Some(old));
    let mut found = Vec::new();
    for (path, volume) in after.iter().filter(|(_, volume)| earlier_name(&volume.name).is_none()) {
        let was_mounted = mount_points.values().any(|earlier| Path::new(earlier) == *path);
        if let Some(old) = path.ancestors().find_map(|parent| before.get(parent))
            && !was_mounted
            && is_kept(old)
        {
            found.push(format!(
                "volume {} starts empty at {}, and hides the files that volume {old} has there",
                volume.name,
                path.display()
            ));
        }
    }
    for (path, old) in before.iter().filter(|(_, old)| !is_kept(old)) {
        if let Some(volume) = path.ancestors().find_map(|parent| after.get(parent))
            && (!volume.is_recorded() || earlier_name(&volume.name).is_some())
        {
            found.push(format!(
                "{} starts without the files of volume {old}, because it is now on volume {}",
                path.display(),
                volume.name
            ));
        }
    }
    found
}
