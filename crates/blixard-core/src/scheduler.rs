//! The scheduler: places VMs on hosts, and explains why the others are pending.
//!
//! It filters and ranks hosts, applies backoff after failures, and gives the reasons for each decision ([`explain`]).
//! The same state and time always give the same plan. Out of scope: executing a placement.
//!
//! A host is eligible if its state, platform, policy, labels and capacity allow the VM (`filter`). The eligible host
//! with the highest score wins (`score`). Ties go to the host with the most free memory, or the least that suffices,
//! depending on the VM's strategy, and then to the lower node ID. If no host is eligible, a VM may return to its
//! previous host, provided that it is merely cordoned.

mod affinity;
pub(crate) mod apply;
mod choose;
pub(crate) mod command;
pub mod drain;
pub mod explain;
mod filter;
pub(crate) mod frozen;
pub mod moves;
mod planner;
pub mod preempt;
pub mod rebalance;
mod requirements;
pub mod room;
pub(crate) mod rules;
mod score;
pub mod standby;
pub(crate) mod state;

use std::collections::BTreeMap;

use blixard_model::{Epoch, NodeId, VmId};

use crate::model::ClusterState;
use crate::time::UnixMillis;
use crate::vm::state::pending::WaitingOn;
pub use planner::{Planner, StandbyChange, StandbyPlan};
pub use score::Points;

/// The placements to make now, and why the other VMs are pending.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SchedulePlan {
    /// The VM placements to propose to the Raft log, in this order.
    pub placements: Vec<PlacementDecision>,
    /// The VMs that should run but are not placed by this plan.
    pub waiting: BTreeMap<VmId, WaitingOn>,
    /// When to compute the next plan, even if nothing changes until then.
    pub again_at: Option<UnixMillis>,
}

/// The placement of one VM on one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementDecision {
    pub vm: VmId,
    pub node: NodeId,
    /// The placement's epoch: a number that grows each time the VM is placed on a host.
    pub epoch: Epoch,
}

/// Plans a placement for every VM that should run and has no host.
pub fn plan(state: &ClusterState, now: UnixMillis) -> SchedulePlan {
    Planner::of(state).plan(state, now)
}

/// Why a VM has no host, as in [`plan`]. Plans only if the VM needs a host.
pub fn waiting_on(state: &ClusterState, id: &VmId, now: UnixMillis) -> Option<WaitingOn> {
    state.vms.get(id).filter(|vm| vm.run.host().is_none() && vm.wanted())?;
    plan(state, now).waiting.remove(id)
}

#[cfg(test)]
mod tests;
