//! Keeps the eligible hosts for one set of VM requirements sorted, so that a choice inspects only a few of them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use blixard_model::NodeId;
use blixard_model::definition::Strategy;

use crate::model::{Capacity, Usage};

/// A host's sort key. Greater is better: by score, then by free memory, then by the lower node ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    points: i32,
    /// The part of a host's sort key that comes from memory: free memory for the spread strategy, and `u64::MAX` minus
    /// free memory for bin packing.
    room: u64,
    node: Reverse<NodeId>,
}

impl Rank {
    pub(super) fn new(strategy: Strategy, free_mib: u64, node: NodeId) -> Self {
        let room = match strategy {
            Strategy::Spread => free_mib,
            Strategy::Binpack => u64::MAX - free_mib,
        };
        Self { points: 0, room, node: Reverse(node) }
    }

    pub(super) fn node(self) -> NodeId {
        self.node.0
    }

    pub(super) fn points(self) -> i32 {
        self.points
    }

    /// Returns this host ranking with its score replaced.
    pub(super) fn with(self, points: i32) -> Self {
        Self { points, ..self }
    }

    /// The best sort key that a host without a score can have if it has at least `needed_mib` of free memory.
    fn ceiling(strategy: Strategy, needed_mib: u64) -> Self {
        let room = match strategy {
            Strategy::Spread => u64::MAX,
            Strategy::Binpack => u64::MAX - needed_mib,
        };
        Self { points: 0, room, node: Reverse(NodeId(0)) }
    }
}

/// Whether a host is about as good as the best one: it has the same score, and its free memory is within a factor of
/// two.
pub(super) fn comes_close(host: Standing, best: Standing) -> bool {
    host.points == best.points
        && host.free_mib.max(best.free_mib) <= host.free_mib.min(best.free_mib).saturating_mul(2)
}

/// A host's score and free memory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Standing {
    pub(super) points: i32,
    pub(super) free_mib: u64,
}

/// A host's capacity and its current usage.
#[derive(Debug, Clone, Copy)]
pub(super) struct FreeCapacity {
    pub(super) capacity: Capacity,
    pub(super) used: Usage,
}

impl FreeCapacity {
    pub(super) fn free_mib(&self) -> u64 {
        self.capacity.memory_mib.saturating_sub(self.used.memory_mib)
    }

    pub(super) fn has(&self, takes: Usage) -> bool {
        self.capacity.fits(self.used, takes).is_ok()
    }
}

/// The eligible hosts for one set of VM requirements, sorted by free memory only. The few hosts with a score are
/// compared separately.
#[derive(Debug, Default)]
pub(super) struct HostOrder {
    ranks: BTreeSet<Rank>,
    of: BTreeMap<NodeId, Rank>,
}

impl HostOrder {
    /// Updates a host's position in this ranking, or removes the host if it is not eligible.
    pub(super) fn set(&mut self, node: NodeId, rank: Option<Rank>) {
        let before = match rank {
            Some(rank) => self.of.insert(node, rank),
            None => self.of.remove(&node),
        };
        if before == rank {
            return;
        }
        if let Some(before) = before {
            self.ranks.remove(&before);
        }
        self.ranks.extend(rank);
    }

    pub(super) fn get(&self, node: NodeId) -> Option<Rank> {
        self.of.get(&node).copied()
    }

    /// The best host with enough free capacity for a VM, skipping the hosts for which `beside` is true.
    pub(super) fn best(
        &self,
        strategy: Strategy,
        takes: Usage,
        beside: impl Fn(NodeId) -> bool,
        room: impl Fn(NodeId) -> Option<FreeCapacity>,
    ) -> Option<Rank> {
        for &rank in self.ranks.range(..=Rank::ceiling(strategy, takes.memory_mib)).rev() {
            let Some(room) = room(rank.node()) else { continue };
            if strategy == Strategy::Spread && room.free_mib() < takes.memory_mib {
                return None;
            }
            if room.has(takes) && !beside(rank.node()) {
                return Some(rank);
            }
        }
        None
    }
}
