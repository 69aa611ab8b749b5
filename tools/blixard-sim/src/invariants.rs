//! Safety invariants, checked throughout a run.
//!
//! The checker records the leader of each term and the entry at each index. Nodes report to it whenever they apply an
//! entry, restore a state or see a leader.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use blixard_core::ports::consensus::RaftStatus;
use blixard_model::{LogPosition, NodeId};
use parking_lot::{Mutex, MutexGuard};

use crate::linear::NotLinearizable;

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// Two nodes were leader in the same term.
    TwoLeaders { term: u64, leaders: [NodeId; 2] },
    /// Different entries were applied at the same index, by two nodes or by one node at different times.
    Diverged {
        /// The node that applied the later entry.
        node: NodeId,
        index: u64,
        /// The earlier and the later entry, each as term and value.
        entries: [(u64, u64); 2],
    },
    /// A node applied entries out of order without a restart.
    OutOfOrder {
        node: NodeId,
        /// The last applied index and the one applied next.
        indexes: [u64; 2],
    },
    /// An acknowledged write is missing from the final state.
    Lost { node: NodeId, value: u64 },
    /// The final states of two nodes differ.
    StatesDiffer { nodes: [NodeId; 2] },
    /// The logs that two nodes have on disk differ in an entry that both have applied.
    LogsDiffer { nodes: [NodeId; 2], index: u64 },
    /// No order of the operations on a register explains the values read.
    NotLinearizable {
        register: u64,
        /// Where the search ended.
        why: NotLinearizable,
    },
    /// A node stopped or failed to start without an injected disk fault.
    Stopped { node: NodeId, reason: String },
    /// A task panicked. The node keeps running without it and appears healthy.
    Panicked { node: NodeId, reason: String },
    /// One write was applied twice.
    Twice { node: NodeId, value: u64 },
    /// A watcher missed an event.
    MissedEvent { watcher: NodeId, revision: u64 },
    /// A watcher received a duplicate or out-of-order event.
    DuplicateEvent { watcher: NodeId, revision: u64 },
    /// A watcher received an event that did not happen.
    UnexpectedEvent {
        watcher: NodeId,
        /// The last revision that was compared.
        revision: u64,
    },
    /// A VM ran on two hosts at once.
    RunsTwice {
        vm: String,
        /// Each host with its epoch.
        on: [(NodeId, u64); 2],
    },
    /// One epoch ran on two hosts.
    EpochTwice { vm: String, epoch: u64, nodes: [NodeId; 2] },
    /// A placement was started after the log had ended it.
    RunsAfterEpochEnded { vm: String, epoch: u64, node: NodeId },
    /// A guest runs on a volume that lacks its last record.
    StaleVolume {
        vm: String,
        node: NodeId,
        /// The record that it found, and the last one.
        records: [u64; 2],
    },
    /// More replicas of a group were stopped on purpose at one time than `update.maxParallel` allows.
    OverBudget { replicas: Vec<String> },
    /// A server that a recovery has replaced acknowledged a write.
    SecondCluster { node: NodeId },
    /// A node that has rejoined leads with a log that ends before its admission.
    LeadsBeforeAdmission { node: NodeId },
    /// All faults were healed, but writes still fail or the nodes do not converge.
    Stuck { waiting_for: String },
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TwoLeaders { term, leaders: [one, other] } => {
                write!(out, "nodes {one} and {other} both lead term {term}")
            }
            Self::Diverged { node, index, entries: [before, now] } => write!(
                out,
                "node {node} applied value {} of term {} at index {index}, where value {} of term {} was applied",
                now.1, now.0, before.1, before.0
            ),
            Self::OutOfOrder { node, indexes: [last, next] } => {
                write!(out, "node {node} applied index {next} after index {last}")
            }
            Self::Lost { node, value } => {
                write!(out, "value {value} was acknowledged but is missing on node {node}")
            }
            Self::StatesDiffer { nodes: [one, other] } => {
                write!(out, "the states of nodes {one} and {other} differ")
            }
            Self::LogsDiffer { nodes: [one, other], index } => {
                write!(out, "the logs of nodes {one} and {other} differ at index {index}")
            }
            Self::NotLinearizable { register, why } => write!(
                out,
                "register {register} is not linearizable: after {} operations none of these fits: {:?}",
                why.placed.len(),
                why.stuck
            ),
            Self::Stopped { node, reason } => {
                write!(out, "node {node} stopped without a disk fault: {reason}")
            }
            Self::Panicked { node, reason } => write!(out, "a task on node {node} panicked: {reason}"),
            Self::Twice { node, value } => write!(out, "value {value} was applied twice on node {node}"),
            Self::MissedEvent { watcher, revision } => {
                write!(out, "watcher {watcher} missed revision {revision}")
            }
            Self::DuplicateEvent { watcher, revision } => {
                write!(out, "watcher {watcher} received revision {revision} twice")
            }
            Self::UnexpectedEvent { watcher, revision } => {
                write!(
                    out,
                    "watcher {watcher} received events that did not happen, up to revision {revision}"
                )
            }
            Self::RunsTwice { vm, on: [(one, first), (other, second)] } => write!(
                out,
                "VM {vm} runs on node {one} at epoch {first} and on node {other} at epoch {second}"
            ),
            Self::EpochTwice { vm, epoch, nodes: [one, other] } => {
                write!(out, "epoch {epoch} of VM {vm} ran on nodes {one} and {other}")
            }
            Self::RunsAfterEpochEnded { vm, epoch, node } => {
                write!(out, "node {node} started VM {vm} at epoch {epoch}, which had ended")
            }
            Self::StaleVolume { vm, node, records: [found, last] } => {
                write!(out, "VM {vm} finds record {found} on node {node}, but has written {last}")
            }
            Self::OverBudget { replicas } => {
                write!(out, "the replicas {} were stopped together", replicas.join(", "))
            }
            Self::SecondCluster { node } => {
                write!(out, "node {node} acknowledged a write in the replaced cluster")
            }
            Self::LeadsBeforeAdmission { node } => {
                write!(out, "node {node} leads before it has its admission")
            }
            Self::Stuck { waiting_for } => {
                write!(out, "no progress after all faults were healed: {waiting_for}")
            }
        }
    }
}

/// Collects observations and violations. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct InvariantChecker(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    leaders: BTreeMap<u64, NodeId>,
    applied: BTreeMap<u64, (u64, u64)>,
    violations: Vec<Violation>,
}

impl InvariantChecker {
    /// Checks the reported leader. Returns whether it is the first report for this term.
    pub fn raft_status(&self, raft_status: &RaftStatus) -> bool {
        let Some(leader) = raft_status.leader else { return false };
        let mut inner = self.lock();
        match inner.leaders.insert(raft_status.term, leader) {
            None => true,
            Some(before) if before == leader => false,
            Some(before) => {
                let leaders = [before, leader];
                inner.violate(Violation::TwoLeaders { term: raft_status.term, leaders });
                false
            }
        }
    }

    /// Checks an entry that a node applies after index `last`.
    pub fn applied(&self, node: NodeId, last: u64, position: LogPosition, value: u64) {
        let mut inner = self.lock();
        if position.index <= last && last != 0 {
            inner.violate(Violation::OutOfOrder { node, indexes: [last, position.index] });
        }
        inner.entry(node, position.index, (position.term, value));
    }

    /// Checks a restored state, given as the index, term and value of each entry.
    pub fn restored(&self, node: NodeId, entries: &[(u64, u64, u64)]) {
        let mut inner = self.lock();
        for (index, term, value) in entries {
            inner.entry(node, *index, (*term, *value));
        }
    }

    /// Records a violation that was found elsewhere.
    pub fn violate(&self, violation: Violation) {
        self.lock().violate(violation);
    }

    pub fn violations(&self) -> Vec<Violation> {
        self.lock().violations.clone()
    }

    /// Returns the number of terms that had a leader.
    pub fn terms(&self) -> usize {
        self.lock().leaders.len()
    }

    /// Returns the number of distinct leaders.
    pub fn leaders(&self) -> usize {
        self.lock().leaders.values().collect::<BTreeSet<_>>().len()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }
}

impl Inner {
    fn entry(&mut self, node: NodeId, index: u64, now: (u64, u64)) {
        let before = *self.applied.entry(index).or_insert(now);
        if before != now {
            self.violate(Violation::Diverged { node, index, entries: [before, now] });
        }
    }

    fn violate(&mut self, violation: Violation) {
        // A diverged cluster reports a violation for every entry, so cap the list.
        if self.violations.len() < 20 && !self.violations.contains(&violation) {
            self.violations.push(violation);
        }
    }
}
