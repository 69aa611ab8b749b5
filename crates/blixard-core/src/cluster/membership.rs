//! Plans which nodes are in the Raft group and which of them vote.
//!
//! `plan` returns the next step from the current group towards the desired one. The leader takes that step and plans
//! again. Out of scope: how a step is executed, and the Raft protocol that makes it safe.
//!
//! ```text
//! server in the state ─ Add ─▶ learner ─ caught up, voter count stays odd ─▶ voter
//! leaving: transfers leadership ─▶ becomes a learner ─ Expel ─▶ out of the group ─ Forget ─▶ removed
//!          └ if no voter can take over, a learner is promoted first
//! ```

use std::collections::BTreeSet;

use blixard_model::{NodeAddress, NodeId, NodeName};

use crate::model::{ClusterState, Departure, Node, Role};
use crate::ports::members::{Change, MemberProgress, MemberRole};

/// Maximum number of voters. Five tolerate two failures, and more only slow down every write.
pub const VOTERS_MAX: usize = 5;
/// Maximum lag, in log entries, at which a learner can be promoted.
pub const CAUGHT_UP_ENTRIES: u64 = 256;
/// A Raft member that has not responded to the leader for this long counts as unhealthy.
pub const HEALTHY_WITHIN_MS: u64 = 3_000;
/// A Raft voter that has not responded for this long is replaced, if a learner can be promoted.
pub const REPLACED_AFTER_MS: u64 = 30_000;

/// The Raft group as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    pub leader: NodeId,
    /// How long the Raft leader has been the leader. For a member that has never responded to this leader, that is the
    /// only known bound on the member's downtime.
    pub led_ms: u64,
    pub members: Vec<MemberProgress>,
    /// Whether a membership change is in progress.
    pub change: Change,
}

/// The next membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipStep {
    /// Add a learner to the Raft group, or update a member's name or address.
    Add { node: NodeId, name: NodeName, address: NodeAddress },
    /// Make exactly these members the Raft voters.
    Voters(BTreeSet<NodeId>),
    /// Transfer leadership, because the leader is being removed.
    HandOver { to: NodeId },
    /// Remove a non-voting member from the Raft group.
    Expel { node: NodeId },
    /// Delete a node that is being removed from the cluster state, once the node has left the Raft group.
    Forget { node: NodeId },
}

/// Returns the next membership change, or `None` if the Raft group is as desired or no change is possible yet.
pub fn plan(state: &ClusterState, group: &Group) -> Option<MembershipStep> {
    let view = View { state, group };
    if group.change == Change::UnderWay {
        return Some(MembershipStep::Voters(view.next_voters()));
    }
    if view.must_leave(group.leader)
        && let Some(to) = view.successor()
    {
        return Some(MembershipStep::HandOver { to });
    }
    if let Some(next) = view.possible_voters() {
        return Some(MembershipStep::Voters(next));
    }
    let expelled =
        group.members.iter().find(|progress| view.must_leave(progress.member.node) && !is_voter(progress));
    if let Some(expelled) = expelled {
        return Some(MembershipStep::Expel { node: expelled.member.node });
    }
    let gone =
        |(id, node): &(&NodeId, &Node)| node.departure == Departure::Requested && view.member(**id).is_none();
    if let Some((&node, _)) = state.nodes.iter().find(gone) {
        return Some(MembershipStep::Forget { node });
    }
    view.unknown_to_the_group()
}

/// Explains to the operator why the removal of `node` is blocked, if it is.
pub fn obstacle(state: &ClusterState, group: &Group, node: NodeId) -> Option<&'static str> {
    let view = View { state, group };
    if !view.must_leave(node) || view.member(node).is_none_or(|member| !is_voter(member)) {
        return None;
    }
    if node == group.leader {
        let goes_on = view.successor().is_some() || view.possible_voters().is_some();
        return (!goes_on).then_some(
            "it is the leader and no other server can take over: a remaining server must be reachable and \
             up to date",
        );
    }
    let without = view.wanted_voters();
    if view.has_healthy_majority(&view.voters()) && view.has_healthy_majority(&without) {
        return None;
    }
    Some("too few other servers are reachable: without this node they would have no majority")
}

struct View<'a> {
    state: &'a ClusterState,
    group: &'a Group,
}

fn is_voter(progress: &MemberProgress) -> bool {
    progress.member.role == MemberRole::Voter
}

impl View<'_> {
    fn member(&self, node: NodeId) -> Option<&MemberProgress> {
        self.group.members.iter().find(|progress| progress.member.node == node)
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        self.group
            .members
            .iter()
            .filter(|progress| is_voter(progress))
            .map(|progress| progress.member.node)
            .collect()
    }

    /// Whether a member must leave the Raft group: it is being removed, was removed, or is no longer a server.
    fn must_leave(&self, node: NodeId) -> bool {
        self.state
            .nodes
            .get(&node)
            .is_none_or(|node| node.departure == Departure::Requested || !node.roles.contains(&Role::Server))
    }

    fn silent_ms(&self, progress: &MemberProgress) -> u64 {
        if progress.member.node == self.group.leader {
            return 0;
        }
        progress.silent_ms.unwrap_or(self.group.led_ms.max(HEALTHY_WITHIN_MS))
    }

    fn is_healthy(&self, progress: &MemberProgress) -> bool {
        self.silent_ms(progress) < HEALTHY_WITHIN_MS
    }

    /// Whether a majority of `voters` is healthy.
    fn has_healthy_majority(&self, voters: &BTreeSet<NodeId>) -> bool {
        let answer =
            voters.iter().filter_map(|&node| self.member(node)).filter(|progress| self.is_healthy(progress));
        answer.count() > voters.len() / 2
    }

    /// Picks an odd number of Raft voters, in this order of preference: the leader, healthy voters, briefly
    /// unresponsive voters, eligible learners, and voters that have been unresponsive for long.
    fn wanted_voters(&self) -> BTreeSet<NodeId> {
        let mut pool: Vec<(u8, NodeId)> = self
            .group
            .members
            .iter()
            .filter_map(|progress| Some((self.rank(progress)?, progress.member.node)))
            .collect();
        pool.sort_unstable();
        let count = pool.len().min(VOTERS_MAX);
        let odd = if count.is_multiple_of(2) { count.saturating_sub(1) } else { count };
        pool.into_iter().take(odd).map(|(_, node)| node).collect()
    }

    /// The Raft voters that the group should have, plus the leader until it has transferred leadership to one of them.
    fn next_voters(&self) -> BTreeSet<NodeId> {
        let mut next = self.wanted_voters();
        next.insert(self.group.leader);
        next
    }

    /// The next set of Raft voters, if they differ from the current ones and both sets have a healthy majority.
    fn possible_voters(&self) -> Option<BTreeSet<NodeId>> {
        let voters = self.voters();
        let next = self.next_voters();
        (next != voters && self.has_healthy_majority(&voters) && self.has_healthy_majority(&next))
            .then_some(next)
    }

    fn rank(&self, progress: &MemberProgress) -> Option<u8> {
        let node = progress.member.node;
        if self.must_leave(node) {
            return None;
        }
        match progress.member.role {
            _ if node == self.group.leader => Some(0),
            MemberRole::Voter if self.is_healthy(progress) => Some(1),
            MemberRole::Voter if self.silent_ms(progress) < REPLACED_AFTER_MS => Some(2),
            MemberRole::Voter => Some(4),
            MemberRole::Learner => self.could_vote(progress).then_some(3),
        }
    }

    fn could_vote(&self, progress: &MemberProgress) -> bool {
        self.is_healthy(progress) && progress.matched.is_some() && progress.lag <= CAUGHT_UP_ENTRIES
    }

    /// The next Raft leader: the healthy voter with the smallest log lag that is not being removed.
    fn successor(&self) -> Option<NodeId> {
        let leader = self.group.leader;
        let fit = |progress: &&MemberProgress| {
            let node = progress.member.node;
            node != leader && is_voter(progress) && !self.must_leave(node) && self.is_healthy(progress)
        };
        let best =
            self.group.members.iter().filter(fit).min_by_key(|progress| (progress.lag, progress.member.node));
        best.map(|progress| progress.member.node)
    }

    /// Returns the step that adds a server that is missing from the Raft group, or is in it with another name or
    /// address.
    fn unknown_to_the_group(&self) -> Option<MembershipStep> {
        self.state.nodes.iter().filter(|&(&id, _)| !self.must_leave(id)).find_map(|(&id, node)| {
            let address = node.address.as_ref()?;
            let known = self.member(id).is_some_and(|progress| {
                progress.member.name == node.name.as_str() && progress.member.address == address.as_str()
            });
            let step = MembershipStep::Add { node: id, name: node.name.clone(), address: address.clone() };
            (!known).then_some(step)
        })
    }
}

#[cfg(test)]
mod tests;
