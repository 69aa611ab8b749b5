//! Refuses a feature that some node does not support yet.

use std::collections::BTreeMap;

use blixard_model::{NodeId, NodeName, UPGRADE_STEPS};

use crate::cluster::state::version::StateMachineVersion;
use crate::model::command::Command;
use crate::model::{ClusterState, Feature, Node, Presence, Role};

/// A request needs a feature that some node lacks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{subject} needs state machine version {needed}, but {older} version {active}")]
pub struct NeedsUpgrade {
    subject: &'static str,
    needed: StateMachineVersion,
    older: &'static str,
    active: StateMachineVersion,
    nodes: BTreeMap<NodeId, (NodeName, Obstacle)>,
}

/// Why a node lacks a feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    DeadServer,
    /// Its daemon has the feature, but announces an older version.
    HeldServer,
    /// A server without the host role reports only the version that it announces, so it may also be held.
    OldServer,
    OldHost,
}

impl Obstacle {
    fn of_server(server: &Node, feature: Feature) -> Self {
        if server.presence != Presence::Present {
            Self::DeadServer
        } else if server.session.as_ref().is_some_and(|session| session.facts.machine_version.has(feature)) {
            Self::HeldServer
        } else {
            Self::OldServer
        }
    }
}

impl NeedsUpgrade {
    /// Takes into account which servers do not respond. The state knows only the lost ones.
    #[must_use]
    pub fn with_dead_servers(mut self, is_down: impl Fn(NodeId) -> bool) -> Self {
        for (id, (_, obstacle)) in &mut self.nodes {
            if *obstacle != Obstacle::OldHost && is_down(*id) {
                *obstacle = Obstacle::DeadServer;
            }
        }
        self
    }

    /// How to finish the upgrade.
    pub fn hint(&self) -> String {
        let mut groups: BTreeMap<Obstacle, Vec<&str>> = BTreeMap::new();
        for (name, obstacle) in self.nodes.values() {
            groups.entry(*obstacle).or_default().push(name.as_str());
        }
        let steps: Vec<_> = groups.iter().map(|(obstacle, names)| self.step(*obstacle, names)).collect();
        steps.join("; ")
    }

    fn step(&self, obstacle: Obstacle, names: &[&str]) -> String {
        let nodes = names.join(", ");
        match obstacle {
            Obstacle::DeadServer => {
                let commands: Vec<_> =
                    names.iter().map(|name| format!("`blixard node remove {name}`")).collect();
                format!("start {nodes} with the new release, or run {}", commands.join(" and "))
            }
            Obstacle::HeldServer => {
                format!("remove `cluster.hold_version` on {nodes}, and restart blixardd there")
            }
            Obstacle::OldServer if self.active.is_supported() => {
                format!("upgrade blixardd on {nodes}, or remove `cluster.hold_version` there")
            }
            Obstacle::OldServer => format!("Blixard is too old on {nodes}: {UPGRADE_STEPS}"),
            Obstacle::OldHost => {
                format!("Blixard is too old on {nodes}: upgrade it there; the VMs keep running")
            }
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
        let mut nodes = BTreeMap::new();
        for (id, node) in &self.nodes {
            if node.roles.contains(&Role::Server) && !node.machine_version.has(feature) {
                nodes.insert(*id, (node.name.clone(), Obstacle::of_server(node, feature)));
            }
        }
        Err(NeedsUpgrade {
            subject: feature.label(),
            needed: feature.since(),
            older: "the cluster uses",
            active: self.machine_version,
            nodes,
        })
    }

    /// Also fails if a connected host lacks the feature. A VM that runs or has volumes there could not leave for a newer one.
    pub fn require_everywhere(&self, feature: Feature) -> Result<(), NeedsUpgrade> {
        self.require(feature)?;
        let mut nodes = BTreeMap::new();
        let mut oldest = feature.since();
        for (id, node) in &self.nodes {
            let Some(session) = &node.session else { continue };
            let is_connected = node.roles.contains(&Role::Host) && node.presence == Presence::Present;
            if is_connected && !session.facts.machine_version.has(feature) {
                nodes.insert(*id, (node.name.clone(), Obstacle::OldHost));
                oldest = oldest.min(session.facts.machine_version);
            }
        }
        if nodes.is_empty() {
            return Ok(());
        }
        Err(NeedsUpgrade {
            subject: feature.label(),
            needed: feature.since(),
            older: "a host supports only",
            active: oldest,
            nodes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Cluster, facts, restart, session};
    use crate::model::NodeFacts;
    use crate::model::command::{FenceCommand, MembershipCommand};

    const OLD: StateMachineVersion = StateMachineVersion::V11;

    /// n1 is upgraded. n2 announces version 11, and its daemon supports `daemon_version`.
    fn cluster(daemon_version: StateMachineVersion) -> Cluster {
        let mut cluster = Cluster::with_hosts(&[(1, 1024), (2, 1024)]);
        cluster.ok(session(2, 2, NodeFacts { machine_version: daemon_version, ..facts(1024) }));
        cluster.state.machine_version = OLD;
        for (id, version) in [(1, StateMachineVersion::V13), (2, OLD)] {
            let node = cluster.state.nodes.get_mut(&NodeId(id)).unwrap();
            node.roles.insert(Role::Server);
            node.machine_version = version;
        }
        cluster
    }

    fn refusal(cluster: &Cluster) -> NeedsUpgrade {
        cluster.state.admit(&restart("db")).unwrap_err()
    }

    #[test]
    fn old_server_gets_the_steps_of_an_upgrade() {
        assert_eq!(refusal(&cluster(OLD)).hint(), format!("Blixard is too old on n2: {UPGRADE_STEPS}"));
    }

    #[test]
    fn held_server_gets_only_the_setting() {
        assert_eq!(
            refusal(&cluster(StateMachineVersion::V13)).hint(),
            "remove `cluster.hold_version` on n2, and restart blixardd there"
        );
    }

    #[test]
    fn silent_server_gets_the_command_that_removes_it() {
        assert_eq!(
            refusal(&cluster(OLD)).with_dead_servers(|id| id == NodeId(2)).hint(),
            "start n2 with the new release, or run `blixard node remove n2`"
        );
    }

    #[test]
    fn removal_of_a_dead_server_finishes_the_upgrade() {
        let mut cluster = cluster(OLD);
        let node = NodeId(2);
        let mut propose = |command| {
            cluster.state.admit(&command).unwrap();
            cluster.ok(command);
            cluster.state.admit(&restart("db")).map_err(|refusal| refusal.hint())
        };
        let hint = propose(Command::Fence(FenceCommand::DeclareLost { node })).unwrap_err();
        assert!(hint.ends_with("`blixard node remove n2`"), "{hint}");
        drop(propose(Command::Membership(MembershipCommand::RemoveNode { node })));
        propose(Command::Membership(MembershipCommand::ForgetNode { node })).unwrap();
    }
}
