//! Refuses a feature that some server does not support yet.

use blixard_types::NodeName;

use crate::model::version::StateMachineVersion;
use crate::model::{ClusterState, Feature, Presence, Role};

/// A request needs a feature that some server lacks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{subject} needs state machine version {needed}, but the cluster uses version {active}")]
pub struct NeedsUpgrade {
    subject: String,
    needed: StateMachineVersion,
    active: StateMachineVersion,
    /// The nodes to upgrade.
    pub servers: Vec<NodeName>,
}

impl NeedsUpgrade {
    /// Names the part of the request that needs the feature.
    #[must_use]
    pub fn about(self, subject: String) -> Self {
        Self { subject, ..self }
    }
}

impl ClusterState {
    /// Fails unless every server supports the feature.
    /// The active version never decreases, so this check still holds when a command is applied.
    pub fn require(&self, feature: Feature) -> Result<(), NeedsUpgrade> {
        if self.has(feature) {
            return Ok(());
        }
        let servers = self.nodes.values().filter(|node| node.roles.contains(&Role::Server));
        let older = servers.filter(|node| !node.machine_version.has(feature));
        Err(NeedsUpgrade {
            subject: feature.label().to_owned(),
            needed: feature.since(),
            active: self.machine_version,
            servers: older.map(|node| node.name.clone()).collect(),
        })
    }

    /// Fails if a connected host lacks the feature. A VM that runs or has volumes there could not leave for a newer one.
    pub fn require_of_hosts(&self, feature: Feature) -> Result<(), NeedsUpgrade> {
        let present = self
            .nodes
            .values()
            .filter(|node| node.roles.contains(&Role::Host) && node.presence == Presence::Present);
        let versions =
            present.filter_map(|node| Some((&node.name, node.session.as_ref()?.facts.machine_version)));
        let older: Vec<_> = versions.filter(|(_, version)| !version.has(feature)).collect();
        let Some(oldest) = older.iter().map(|(_, version)| *version).min() else { return Ok(()) };
        Err(NeedsUpgrade {
            subject: feature.label().to_owned(),
            needed: feature.since(),
            active: oldest,
            servers: older.into_iter().map(|(name, _)| name.clone()).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use blixard_types::NodeId;

    use super::*;
    use crate::model::{Fence, Node};

    #[test]
    fn refusal_names_servers_that_need_upgrade() {
        let mut state = ClusterState::default();
        for (id, role, version) in [(1, Role::Server, 2), (2, Role::Server, 1), (3, Role::Host, 0)] {
            let mut node = Node::new(format!("n{id}").parse().unwrap(), [role].into(), Fence::Open);
            node.machine_version = StateMachineVersion(version);
            state.nodes.insert(NodeId(id), node);
        }
        state.machine_version = StateMachineVersion(1);
        assert_eq!(state.require(Feature::ForcedStop).unwrap_err().servers, ["n2".parse().unwrap()]);
        state.machine_version = StateMachineVersion::V2;
        state.require(Feature::ForcedStop).unwrap();
    }
}
