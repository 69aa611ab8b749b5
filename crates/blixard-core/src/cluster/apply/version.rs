//! Activates newer state machine versions ([`crate::cluster::state::version`]).

use blixard_model::NodeId;

use crate::apply::ApplyContext;
use crate::cluster::state::version::StateMachineVersion;
use crate::model::command::Outcome;
use crate::model::rejection::Rejection;
use crate::model::{ClusterState, Feature, Role};

impl ClusterState {
    /// Records the newest state machine version that a server supports. It may decrease after a downgrade.
    pub(crate) fn announce_version(
        &mut self,
        server: NodeId,
        newest: StateMachineVersion,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let node = self.known_node(server)?;
        if std::mem::replace(&mut node.machine_version, newest) == newest {
            return Ok(Outcome::Unchanged);
        }
        self.review_version();
        Ok(context.changed())
    }

    /// Converts the state for each feature that has become active since `before`.
    pub(crate) fn migrate_from(&mut self, before: StateMachineVersion, context: ApplyContext) {
        let active = self.machine_version;
        let is_new = |feature| active.has(feature) && !before.has(feature);
        if is_new(Feature::DataIdentity) {
            self.identify_original_data();
        }
        if is_new(Feature::SettingsHistory) {
            self.inherit_settings(context);
        }
        if is_new(Feature::PrivateEgress) && !self.vms.is_empty() {
            self.private_egress_since = context.revision;
        }
        if is_new(Feature::NoReplicatedCache) {
            self.evaluations.evict_all();
            self.drop_unused_specs();
        }
        if is_new(Feature::TypedSpecs) {
            let digests = self.specs.convert();
            for generation in self.vms.values_mut().flat_map(|vm| vm.generations.values_mut()) {
                generation.spec = digests.get(&generation.spec).copied().unwrap_or(generation.spec);
            }
        }
    }

    /// Activates the newest state machine version that all servers support, from the next entry on. The active version
    /// never decreases, because an older one cannot continue from a state that a newer one produced.
    pub(crate) fn review_version(&mut self) {
        let servers = self.nodes.values().filter(|node| node.roles.contains(&Role::Server));
        let known_to_all = servers.map(|node| node.machine_version).min();
        self.machine_version = self.machine_version.max(known_to_all.unwrap_or_default());
    }
}
