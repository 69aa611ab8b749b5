//! Refuses a feature that some server does not support yet.

use blixard_model::UPGRADE_STEPS;
use blixard_types::NodeName;

use crate::model::command::Command;
use crate::model::version::StateMachineVersion;
use crate::model::{ClusterState, Feature, Presence, Role};

/// A request needs a feature that some server lacks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{subject} needs state machine version {needed}, but {older} version {active}")]
pub struct NeedsUpgrade {
    subject: &'static str,
    needed: StateMachineVersion,
    older: &'static str,
    active: StateMachineVersion,
    /// The nodes to upgrade.
    nodes: Vec<NodeName>,
}

impl NeedsUpgrade {
    /// How to finish the upgrade.
    #[must_use]
    pub fn hint(&self) -> String {
        let nodes: Vec<_> = self.nodes.iter().map(NodeName::as_str).collect();
        let nodes = nodes.join(", ");
        if self.active.is_supported() {
            format!("upgrade blixardd on {nodes}, or remove `cluster.hold_version` there")
        } else {
            format!("Blixard is too old on {nodes}: {UPGRADE_STEPS}")
        }
    }
}

impl ClusterState {
    /// Fails unless every server can read the command.
    pub fn admit(&self, command: &Command) -> Result<(), NeedsUpgrade> {
        command.feature().map_or(Ok(()), |feature| self.require(feature))
    }

    /// Fails unless every server supports the feature.
    /// The active version never decreases, so this check still holds when a command is applied.
    pub fn require(&self, feature: Feature) -> Result<(), NeedsUpgrade> {
        if self.has(feature) {
            return Ok(());
        }
        let servers = self.nodes.values().filter(|node| node.roles.contains(&Role::Server));
        let older = servers.filter(|node| !node.machine_version.has(feature));
        Err(NeedsUpgrade {
            subject: feature.label(),
            needed: feature.since(),
            older: "the cluster uses",
            active: self.machine_version,
            nodes: older.map(|node| node.name.clone()).collect(),
        })
    }

    /// Also fails if a connected host lacks the feature. A VM that runs or has volumes there could not leave for a newer one.
    pub fn require_everywhere(&self, feature: Feature) -> Result<(), NeedsUpgrade> {
        self.require(feature)?;
        let present = self
            .nodes
            .values()
            .filter(|node| node.roles.contains(&Role::Host) && node.presence == Presence::Present);
        let versions =
            present.filter_map(|node| Some((&node.name, node.session.as_ref()?.facts.machine_version)));
        let older: Vec<_> = versions.filter(|(_, version)| !version.has(feature)).collect();
        let Some(oldest) = older.iter().map(|(_, version)| *version).min() else { return Ok(()) };
        Err(NeedsUpgrade {
            subject: feature.label(),
            needed: feature.since(),
            older: "a host supports only",
            active: oldest,
            nodes: older.into_iter().map(|(name, _)| name.clone()).collect(),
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
        for (id, role, version) in [(1, Role::Server, 13), (2, Role::Server, 11), (3, Role::Host, 0)] {
            let mut node = Node::new(format!("n{id}").parse().unwrap(), [role].into(), Fence::Open);
            node.machine_version = StateMachineVersion(version);
            state.nodes.insert(NodeId(id), node);
        }
        state.machine_version = StateMachineVersion::V11;
        assert_eq!(state.require(Feature::Changes).unwrap_err().nodes, ["n2".parse().unwrap()]);
        state.machine_version = StateMachineVersion::V12;
        state.require(Feature::Changes).unwrap();
    }
}
