//! Converts volumes to their client API form.

use blixard_core::model::{ClusterState, Creation, Presence, Volume, VolumeDisposition};
use blixard_model::{VolumeId, VolumeName};

use crate::v1;

/// Converts a volume, which may be an abandoned instance, to its client API form.
pub fn volume_view(state: &ClusterState, id: &VolumeId, volume: &Volume) -> v1::Volume {
    let is_same_instance =
        |(name, record): (&VolumeName, &Volume)| *name == id.name && record.instance == volume.instance;
    let is_current = state.volumes_of(&id.vm).any(is_same_instance);
    let shown = match (volume.disposition, volume.made) {
        (VolumeDisposition::Delete, _) => v1::VolumeState::Deleting,
        _ if !is_current => v1::VolumeState::GivenUp,
        (_, Creation::Reserved | Creation::Begun) => v1::VolumeState::Promised,
        (_, Creation::Created) => v1::VolumeState::Made,
    };
    let spec = state.vms.get(&id.vm).and_then(|vm| state.target_spec(vm));
    let wanted = spec.is_some_and(|spec| spec.volume(&id.name).is_some());
    let in_use = is_current && state.uses(&id.vm, &id.name);
    let host = if in_use || volume.rbd.is_none() { state.nodes.get(&volume.node) } else { None };
    v1::Volume {
        volume: id.to_string(),
        node: host.map_or_default(|host| host.name.to_string()),
        state: shown.into(),
        size_mib: volume.size_mib,
        image: volume.image.clone(),
        wanted: is_current && wanted,
        in_use,
        measured_mib: volume.measured_mib,
        rbd_image: volume.rbd.clone().unwrap_or_default(),
        host_lost: volume.rbd.is_none() && host.is_none_or(|host| host.presence != Presence::Present),
        life: volume.instance.0,
        data: Some(volume.identity.map_or_default(|identity| identity.to_string())),
    }
}
