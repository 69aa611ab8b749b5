//! The cluster's identity, its nodes and their sessions.

use blixard_model::network::AddressRange;
use blixard_model::{ClusterId, DaemonId, Incarnation, NodeId, NodeName};

use crate::apply::ApplyContext;
use crate::cluster::state::version::StateMachineVersion;
use crate::deploy::state::signature::NodeKey;
use crate::fencing::state::timings::RESTART_LEASE_MAX_MS;
use crate::model::command::Outcome;
use crate::model::rejection::Rejection;
use crate::model::{
    ClusterState, DAEMONS_REMEMBERED, EventKind, Feature, HostSession, Identity, Node, NodeFacts, Phase,
    Role, Roles, Run,
};

impl ClusterState {
    pub(crate) fn init_cluster(
        &mut self,
        cluster: ClusterId,
        machine_version: StateMachineVersion,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if self.identity.is_some() {
            return Err(Rejection::AlreadyInitialised);
        }
        self.identity = Some(Identity { cluster, incarnation: Incarnation(1) });
        self.machine_version = machine_version;
        if machine_version.has(Feature::ClusterNetwork) {
            self.network.range = Some(AddressRange::DEFAULT);
        }
        Ok(context.changed())
    }

    pub(crate) fn register_node(
        &mut self,
        id: NodeId,
        name: &NodeName,
        roles: &Roles,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if let Some((other, _)) = self.node_by_name(name).filter(|&(other, _)| other != id) {
            return Err(Rejection::NameTaken { name: name.clone(), other });
        }
        if self.nodes.get(&id).is_some_and(|node| node.name == *name && node.roles == *roles) {
            return Ok(Outcome::Unchanged);
        }
        let fence = self.fence_of(id, roles.contains(&Role::Host));
        let name = name.clone();
        let roles = roles.clone();
        let node = match self.nodes.get(&id) {
            Some(node) => Node { name: name.clone(), roles, fence, ..node.clone() },
            None => Node::new(name.clone(), roles, fence),
        };
        self.nodes.insert(id, node);
        self.registry.highest_node = self.registry.highest_node.max(id);
        self.fix_labels(id);
        self.review_fencing(context);
        self.review_version();
        self.note(context, EventKind::NodeRegistered { node: id, name });
        Ok(context.changed())
    }

    /// Gives a node the labels that the policy has for its name. Returns whether they have changed.
    pub(crate) fn fix_labels(&mut self, id: NodeId) -> bool {
        let (Some(policy), Some(node)) = (&self.access.policy, self.nodes.get_mut(&id)) else { return false };
        let fixed = policy.fixed_labels(&node.name);
        std::mem::replace(&mut node.fixed_labels, fixed) != node.fixed_labels
    }

    /// Sets the key with which a node signs its builds. Deployments signed with the old key stay accepted.
    pub(crate) fn set_node_key(
        &mut self,
        id: NodeId,
        key: NodeKey,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let node = self.known_node(id)?;
        if node.key.replace(key) == Some(key) {
            return Ok(Outcome::Unchanged);
        }
        Ok(context.changed())
    }

    pub(crate) fn open_session(
        &mut self,
        id: NodeId,
        daemon: DaemonId,
        boot: &str,
        facts: &NodeFacts,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let mut facts = facts.clone();
        facts.restart_lease_ms = facts.restart_lease_ms.min(RESTART_LEASE_MAX_MS);
        // Servers with an older state machine version do not decode these node facts. The leader opens the session
        // again once the newer version is active.
        if !self.has(Feature::HostVersions) {
            (facts.machine_version, facts.restart_lease_ms) = (StateMachineVersion::UNNUMBERED, 0);
        }
        if !self.has(Feature::Moves) {
            (facts.cpu, facts.has_ceph) = (String::new(), false);
        }
        let node = self.known_node(id)?;
        let same = |session: &HostSession| {
            session.daemon == daemon && session.boot == boot && session.facts == facts
        };
        if node.session.as_ref().is_some_and(same) {
            return Ok(Outcome::Unchanged);
        }
        // Reject a daemon that was already replaced, because this command can be duplicated and arrive late. If a dead
        // daemon got its session back, its last reports would end the placements of running VMs.
        if node.replaced.contains(&daemon) {
            return Err(Rejection::StaleSession { node: id });
        }
        if let Some(before) = node.session.as_ref().filter(|before| before.daemon != daemon) {
            node.replaced.push_back(before.daemon);
            if node.replaced.len() > DAEMONS_REMEMBERED {
                node.replaced.pop_front();
            }
        }
        let session = HostSession { daemon, boot: boot.to_owned(), facts, opened: context.revision };
        if node.session.replace(session).is_none_or(|before| before.daemon != daemon) {
            self.reset_for_new_daemon(id);
            self.restart_health_periods(id, context);
            self.restart_guard_waits(id);
        }
        // Emit this event even when the same daemon only updates the node's facts, because the scheduler learns of
        // changes through events.
        self.note(context, EventKind::SessionOpened { node: id });
        Ok(context.changed())
    }

    /// Resets the state of a host's VMs for a new daemon, which numbers its reports from 1. The new daemon does not
    /// know which volumes a start by its predecessor has created, so it cannot undo that start.
    fn reset_for_new_daemon(&mut self, host: NodeId) {
        let placed: Vec<_> = self.vms.on(host).into_iter().map(|(id, _)| id.clone()).collect();
        for id in &placed {
            let Some(vm) = self.vms.get_mut(id) else { continue };
            vm.last_report_sequence = 0;
            if matches!(vm.run, Run::Placed { phase: Phase::Starting { .. }, .. }) {
                self.mark_volumes_begun(id);
            }
        }
    }
}
