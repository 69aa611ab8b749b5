//! Finds a rollback to a generation whose volume has been deleted since, and would start empty.

use blixard_model::{VmId, VolumeId};

use crate::data::state::declares;
use crate::model::{ClusterState, Deployment, Step, managed};

/// `record` is the rollback's, from its preview.
pub fn of_rollback(state: &ClusterState, record: &Deployment) -> Option<VolumeId> {
    let of_step = |(id, step): (&VmId, &Step)| {
        let vm = state.vms.get(id)?;
        let current = state.target_spec(vm)?;
        let earlier = state.generation_spec(vm, step.after)?;
        let mut names = managed(earlier).map(|(name, _)| name);
        let name =
            names.find(|name| !declares(current, name) && state.record_for(id, earlier, name).is_none())?;
        Some(VolumeId { vm: id.clone(), name })
    };
    record.steps.iter().find_map(of_step)
}
