//! By how much the automatic volume of a guest grows.

use blixard_model::{VmId, VolumeName};

use crate::data::state::{Operation, OperationPhase};
use crate::model::{ClusterState, Feature, Volume};

/// The size of the largest volume that can be backed up.
const SIZE_MAX_MIB: u64 = 8000 << 10;
/// A smaller step would only fill the log.
const STEP_MIN_MIB: u64 = 16;

impl ClusterState {
    pub(crate) fn growing_volume(&self, id: &VmId) -> Option<(VolumeName, &Volume)> {
        let records = self.volumes.get(id).filter(|_| self.has(Feature::GrowingVolumes))?;
        let name = self.target_spec(self.vms.get(id)?)?.runner.growing_volume.clone()?;
        records.get(&name).map(|record| (name, record))
    }

    /// The size that the VM's growing volume can get now: twice its own, or else what its host and its tenant have left.
    pub(crate) fn next_size_mib(&self, id: &VmId, volume: &Volume) -> Option<u64> {
        // A copy in progress has the present size.
        let has_fixed_size = |open: &Operation| {
            open.reads_volumes() || open.pending_move().is_some() || open.phase == OperationPhase::Installing
        };
        if self.data.operations.get(id).is_some_and(has_fixed_size) {
            return None;
        }
        let tenant = id.tenant();
        let in_quota =
            self.disk_quota_mib(tenant).map(|quota| quota.saturating_sub(self.disk_use_mib(tenant)));
        let on_host = volume.stored_on().and_then(|node| {
            let capacity = self.nodes.get(&node)?.session.as_ref()?.facts.capacity().disk_mib?;
            Some(capacity.saturating_sub(self.usage(node).disk_mib))
        });
        let limits = [in_quota, on_host, Some(SIZE_MAX_MIB.saturating_sub(volume.size_mib))];
        let step = limits.into_iter().flatten().fold(volume.size_mib, u64::min);
        (step >= STEP_MIN_MIB).then_some(volume.size_mib + step)
    }
}
