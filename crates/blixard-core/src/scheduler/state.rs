//! Standby copies, which keep a VM's closure on the host that it would fail over to, and the record of a rebalance.

use std::collections::{BTreeSet, VecDeque};

use blixard_model::{Epoch, GenerationNumber, NodeId, VmId};
use serde::{Deserialize, Serialize};

use crate::model::{Run, Vm};

/// The VM's standby hosts, which prefetch its closure so that it can fail over quickly.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Standbys {
    /// The host that the VM would fail over to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Standby>,
    /// The VM's previous standby host, until the next one has the closure of the VM's target generation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<Standby>,
}

/// A host that has or must fetch a standby copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Standby {
    pub node: NodeId,
    /// The VM's epoch when this host became its standby host. The host's reports about prefetching the VM's closure
    /// carry this epoch.
    pub epoch: Epoch,
    /// The VM generations whose closures the standby host has reported as prefetched. It keeps them until they are
    /// pruned.
    pub has: BTreeSet<GenerationNumber>,
    /// Why the host last failed to prefetch the VM's closure. The prefetch is retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "trouble")]
    pub last_error: Option<String>,
}

impl Standbys {
    pub fn is_empty(&self) -> bool {
        self.next.is_none() && self.before.is_none()
    }

    /// All standby hosts of the VM, beginning with the one that it would fail over to (`next`).
    pub fn iter(&self) -> impl Iterator<Item = &Standby> {
        self.next.iter().chain(&self.before)
    }

    /// Whether a standby host has reported that it has the closure of this VM generation.
    pub fn has(&self, node: NodeId, generation: GenerationNumber) -> bool {
        self.iter().any(|standby| standby.node == node && standby.has.contains(&generation))
    }

    /// Makes `node` the standby host that the VM would fail over to. One earlier standby host is kept, preferably one
    /// that has the closure of the VM's target generation.
    pub(crate) fn appoint(&mut self, node: NodeId, epoch: Epoch, target: GenerationNumber) {
        let known = self.iter().find(|standby| standby.node == node).cloned();
        let others = [self.next.take(), self.before.take()].into_iter().flatten();
        let others = others.filter(|standby| standby.node != node && !standby.has.is_empty());
        self.before = others.max_by_key(|standby| standby.has.contains(&target));
        let new = || Standby { node, epoch, has: BTreeSet::new(), last_error: None };
        self.next = Some(known.unwrap_or_else(new));
        self.relieve(target);
    }

    /// Removes a host from the VM's standby hosts, because the VM is now placed on it.
    pub(crate) fn leave(&mut self, node: NodeId) {
        let [next, before] = [self.next.take(), self.before.take()]
            .map(|standby| standby.filter(|standby| standby.node != node));
        (self.next, self.before) = if next.is_some() { (next, before) } else { (before, None) };
    }

    /// Releases the VM's previous standby host once the next one has the closure of the VM's target generation.
    pub(crate) fn relieve(&mut self, target: GenerationNumber) {
        if self.next.as_ref().is_some_and(|next| next.has.contains(&target)) {
            self.before = None;
        }
    }

    /// The record of a host that became the VM's standby host at this epoch.
    pub(crate) fn of(&mut self, node: NodeId, epoch: Epoch) -> Option<&mut Standby> {
        let all = self.next.iter_mut().chain(&mut self.before);
        all.into_iter().find(|standby| (standby.node, standby.epoch) == (node, epoch))
    }
}

/// Whether a host has the closure of a VM's target generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum ClosurePresence {
    /// The host has not reported that it has the VM's closure.
    #[default]
    No,
    /// The host is prefetching the closure while the VM runs elsewhere.
    Coming,
    /// The host has reported that it has the VM's closure.
    Yes,
}

impl Vm {
    /// The epoch of the current placement, or else the last one. A recovery and a move raise the last epoch of a VM that
    /// continues at its old one.
    pub fn current_epoch(&self) -> Epoch {
        match self.run {
            Run::Placed { epoch, .. } => epoch,
            Run::Unplaced { .. } => self.last_epoch,
        }
    }

    /// Whether `node` has prefetched the closure of the generation that the VM should run.
    pub fn closure_at(&self, node: NodeId) -> ClosurePresence {
        let next = self.standbys.next.as_ref().filter(|next| next.node == node && next.last_error.is_none());
        if self.standbys.has(node, self.target) {
            ClosurePresence::Yes
        } else if next.is_some() && self.run.host().is_some() {
            ClosurePresence::Coming
        } else {
            ClosurePresence::No
        }
    }
}

/// Maximum number of moves in one rebalance, so that they fit into one command.
pub const MOVES_MAX: usize = 256;

/// A rebalance in progress, which moves VMs to even out the load of the hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Rebalancing {
    /// Maximum number of VMs that move at the same time.
    pub max_parallel: u32,
    /// The VMs that the rebalance has yet to move, in order.
    pub moves: VecDeque<(VmId, Epoch)>,
    /// The VMs that the rebalance has started to move.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub moved: BTreeSet<VmId>,
}
