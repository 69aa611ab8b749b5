//! What a VM does in a partition, and how long a recovery waits for old leases.

use blixard_model::definition::{OnPartition, VolumeKind};
use blixard_model::{Definition, NodeId, VmId};

use super::state::timings::{Profile, RESTART_LEASE_MS};
use crate::model::{ClusterState, Feature, InPartition};

impl ClusterState {
    /// How long VM placement waits for old leases to expire after a recovery. The surviving server's state may be
    /// arbitrarily old and miss later settings, so this covers at least the slowest lease profile and the default lease
    /// extension.
    pub fn recovery_quarantine_ms(&self) -> u64 {
        let ordinary = self.fencing.quarantine_ms().max(Profile::Relaxed.timings().heartbeat_timeout_ms);
        if !self.has(Feature::LeaseExtension) {
            return ordinary;
        }
        ordinary.max(self.extension_timeout_ms(self.longest_restart_lease_ms().max(RESTART_LEASE_MS)))
    }

    /// How a VM with this spec behaves in a network partition if it is placed on `host`. On a host whose Blixard
    /// version predates `auto` and `replace`, both behave like `stop`.
    pub(crate) fn partition_rule(&self, id: &VmId, spec: &Definition, host: Option<NodeId>) -> InPartition {
        let session = host.and_then(|host| self.nodes.get(&host)?.session.as_ref());
        let is_supported =
            session.is_some_and(|open| open.facts.machine_version.has(Feature::AutoOnPartition));
        let is_pinned_by_shares =
            self.data.settings.get(id).is_some_and(|settings| settings.has_auto_partition)
                && host.is_some_and(|host| !self.local_shares(id, spec, host).is_empty())
                && spec.storage().all(|volume| !matches!(volume.kind, VolumeKind::Shared | VolumeKind::Rbd));
        match spec.placement.on_partition {
            OnPartition::Stop if is_pinned_by_shares => InPartition::MayRun,
            OnPartition::Keep => InPartition::MayRun,
            OnPartition::Auto if is_supported => InPartition::MayRun,
            OnPartition::Replace if is_supported => InPartition::Replaced,
            OnPartition::Stop | OnPartition::Auto | OnPartition::Replace => InPartition::Stops,
        }
    }
}
