//! Warnings and refusals for `blixard node lost`, with which an operator declares that a host is powered off.
//!
//! The command reschedules the host's fenced VMs once its lease must have expired. VMs that keep running in a partition
//! have no lease to wait for, so they are rescheduled immediately, and run twice if the host is in fact still up. If
//! there is no other host, the VMs run nowhere. Out of scope: how the caller probes the host.

use blixard_model::{NodeId, VmId};

use crate::model::{ClusterState, Fence, InPartition, Node, Presence};
use crate::scheduler::rules::host;

/// Whether a node's daemon responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reachability {
    Reachable,
    /// The node's daemon was probed and did not respond.
    Unreachable,
}

/// A reason not to declare a host lost.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Objection {
    #[error(
        "the host is still reachable, so its VMs would be killed when its lease expires instead of being shut \
         down"
    )]
    StillReachable,
    #[error("no other host accepts VMs, so the {vms} VM{s} of this host would not run until it returns", s = if *vms == 1 { "" } else { "s" })]
    OnlyHost {
        /// Number of VMs on the host.
        vms: usize,
    },
    #[error("the host's lease never expires, so its VMs will run twice unless it is powered off")]
    NoLease,
    /// These VMs keep running when their host is cut off from the cluster.
    #[error("{} may still be running on this host, and would then run twice; make sure that the host is powered off", names(.0))]
    Kept(Vec<VmId>),
}

fn names(vms: &[VmId]) -> String {
    vms.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

impl Objection {
    /// Whether this objection blocks declaring the host lost unless the operator overrides it. Other objections also
    /// apply to a host that is powered off, so they are only warnings.
    pub fn forbids(&self) -> bool {
        matches!(self, Self::StillReachable | Self::OnlyHost { .. })
    }
}

/// All objections to declaring a node lost. For a node that is already lost, the only possible objection is that some
/// of its VMs may keep running.
pub fn objections(state: &ClusterState, id: NodeId, reachability: Reachability) -> Vec<Objection> {
    let Some(node) = state.nodes.get(&id).filter(|node| node.fence != Fence::None) else {
        return Vec::new();
    };
    let here = state.vms.on(id);
    let kept = here.iter().filter(|(_, vm)| vm.in_partition != InPartition::Stops);
    let kept: Vec<VmId> = kept.map(|(vm, _)| (*vm).clone()).collect();
    let kept = (!kept.is_empty()).then_some(Objection::Kept(kept));
    if node.presence != Presence::Present {
        return kept.into_iter().collect();
    }
    let other = |(&other, node): (&NodeId, &Node)| other != id && host::admits(node).is_ok();
    let alone = !state.nodes.iter().any(other);
    let all = [
        (reachability == Reachability::Reachable).then_some(Objection::StillReachable),
        (alone && !here.is_empty()).then_some(Objection::OnlyHost { vms: here.len() }),
        (node.fence != Fence::Armed).then_some(Objection::NoLease),
        kept,
    ];
    all.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests;
