//! Decides which nodes are silent, from heartbeats and probes. This is only for display: no lease rule depends on it.
//!
//! A recent heartbeat proves that a node is up. The other nodes are probed, because only hosts send heartbeats, and only
//! while there is a leader.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::model::{ClusterState, Presence, Role};
use blixard_core::time::BootMillis;
use blixard_model::NodeId;

/// A node is silent after this many missed heartbeats, but not before [`SILENT_AFTER_MIN_MS`].
const MISSED_HEARTBEATS: u64 = 3;
const SILENT_AFTER_MIN_MS: u64 = 3000;
/// The most nodes, apart from servers, that one round probes. The others get their turn in later rounds.
pub(crate) const PROBES_MAX: usize = 64;

/// The contacts with each node, over all rounds.
#[derive(Debug, Default)]
pub(crate) struct Liveness(BTreeMap<NodeId, Contact>);

#[derive(Debug, Default, Clone, Copy)]
struct Contact {
    seen: Option<BootMillis>,
    probed: Option<BootMillis>,
    is_silent: bool,
}

/// The results of one round.
pub(crate) struct Round {
    pub(crate) started: BootMillis,
    /// Whether each probed node responded.
    pub(crate) probes: BTreeMap<NodeId, bool>,
    /// Whether a leader with a quorum reported its heartbeats, so that a missing heartbeat counts against a host.
    pub(crate) has_heartbeats: bool,
}

impl Contact {
    fn is_recent(self, state: &ClusterState, now: BootMillis) -> bool {
        let limit_ms = (MISSED_HEARTBEATS * state.fencing.timings.heartbeat_ms).max(SILENT_AFTER_MIN_MS);
        self.seen.is_some_and(|seen| now.since(seen) <= limit_ms)
    }
}

impl Liveness {
    pub(crate) fn record_heartbeat(&mut self, node: NodeId, at: BootMillis) {
        let contact = self.0.entry(node).or_default();
        contact.seen = contact.seen.max(Some(at));
    }

    /// The nodes to probe in addition to the servers, which every round probes.
    pub(crate) fn suspects(&self, state: &ClusterState, now: BootMillis) -> Vec<NodeId> {
        let contact = |id: &NodeId| self.0.get(id).copied().unwrap_or_default();
        let candidates = state.nodes.iter().filter(|(_, node)| {
            node.address.is_some()
                && node.presence == Presence::Present
                && !node.roles.contains(&Role::Server)
        });
        let mut suspects: Vec<_> =
            candidates.map(|(id, _)| *id).filter(|id| !contact(id).is_recent(state, now)).collect();
        suspects.sort_by_key(|id| contact(id).probed);
        suspects.truncate(PROBES_MAX);
        suspects
    }

    /// A node about which the round has no evidence keeps its previous result.
    pub(crate) fn record_round(&mut self, state: &ClusterState, round: &Round) {
        self.0.retain(|id, _| state.nodes.contains_key(id));
        for (id, node) in &state.nodes {
            let contact = self.0.entry(*id).or_default();
            let probe = round.probes.get(id);
            if let Some(&responded) = probe {
                contact.probed = Some(round.started);
                contact.seen = contact.seen.max(responded.then_some(round.started));
            }
            let owes_heartbeat =
                round.has_heartbeats && node.roles.contains(&Role::Host) && node.session.is_some();
            contact.is_silent = !contact.is_recent(state, round.started)
                && (probe.is_some() || owes_heartbeat || contact.is_silent);
        }
    }

    pub(crate) fn silent(&self) -> BTreeSet<NodeId> {
        self.0.iter().filter(|(_, contact)| contact.is_silent).map(|(id, _)| *id).collect()
    }
}
