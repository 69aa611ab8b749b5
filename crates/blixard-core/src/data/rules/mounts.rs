//! Finds a guest's path in the volumes of a snapshot or a backup.

use std::path::Path;

use blixard_model::{VmId, VolumeName};

use crate::data::state::Images;
use crate::model::ClusterState;

impl ClusterState {
    /// Returns the volume and the path in it, or else the path of each volume.
    ///
    /// A volume whose mount point is unknown is at `/NAME`, or at `/` if it is the only one.
    pub fn locate_file(
        &self,
        vm: &VmId,
        stored: &Images,
        path: &str,
    ) -> Result<(VolumeName, String), Vec<String>> {
        let known = self.mount_points(vm);
        let mount = |name: &VolumeName| {
            let found = self.names_of(vm, name).find_map(|alias| known.get(alias).map(ToString::to_string));
            found.unwrap_or_else(|| if stored.len() == 1 { "/".to_owned() } else { format!("/{name}") })
        };
        let inside = |name: &VolumeName| {
            let named = path.strip_prefix(name.as_str()).and_then(|rest| rest.strip_prefix(':'));
            let rest = named.or_else(|| Path::new(path).strip_prefix(mount(name)).ok()?.to_str())?;
            Some((name.clone(), format!("/{}", rest.trim_start_matches('/'))))
        };
        stored
            .keys()
            .filter_map(inside)
            .min_by_key(|(_, rest)| rest.len())
            .ok_or_else(|| stored.keys().map(mount).collect())
    }
}
