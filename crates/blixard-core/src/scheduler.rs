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
mod choose;
pub mod drain;
pub mod explain;
mod filter;
mod planner;
pub mod preempt;
pub mod rebalance;
mod requirements;
mod score;
pub mod standby;
mod volumes;

use std::collections::BTreeMap;

use blixard_types::spec::VmKind;
use blixard_types::{Epoch, NodeId, Spec, VmId};

use crate::model::{ClusterState, Node, Run, Unplaced, Vm};
use crate::time::UnixMillis;

use crate::model::pending::{RefusalReason, WaitingOn};
pub use planner::{Planner, StandbyChange, StandbyPlan};
use requirements::{Requirement, Rules};
pub use score::Points;

/// Delay before a failed service VM is placed again. It doubles with each consecutive failure. A task's spec sets its
/// own delay.
pub const BACKOFF_FIRST_MS: u64 = 10_000;
/// Maximum delay before a failed VM is placed again.
pub const BACKOFF_MAX_MS: u64 = 300_000;
/// Maximum difference between the clocks of successive leaders, unless one of them is wrong.
const CLOCKS_DIFFER_MS: u64 = 10_000;
/// Number of consecutive failures after which a service VM is not retried until an operator starts or redeploys it.
pub const FAILURES_MAX: u32 = 5;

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
#[must_use]
pub fn plan(state: &ClusterState, now: UnixMillis) -> SchedulePlan {
    Planner::of(state).plan(state, now)
}

/// Checks that a host's state allows placing new VMs on it.
pub(crate) fn admits(node: &Node) -> Result<(), RefusalReason> {
    filter::admits(node)
}

/// Whether this VM may return to its previous host although that host is cordoned, and so accepts no new VMs.
pub(crate) fn takes_back(id: NodeId, node: &Node, vm: &Vm) -> bool {
    filter::takes_back(id, node, vm)
}

/// Checks that a host meets the requirements of a VM's target generation, except capacity. `apply` uses this to verify
/// the host that the scheduler chose.
pub(crate) fn meets(state: &ClusterState, vm: &Vm, node: &Node) -> Result<(), RefusalReason> {
    let target = vm.target_generation().zip(state.target_spec(vm));
    target.map_or(Ok(()), |(generation, spec)| suits(node, &generation.system, spec))
}

/// Checks that a host meets the requirements of a spec, except capacity.
pub(crate) fn suits(node: &Node, system: &str, spec: &Spec) -> Result<(), RefusalReason> {
    filter::meets(node, &Requirement::of(system, spec, Rules::Replicated))
}

/// How a failed VM is retried.
pub(crate) struct RetryPolicy {
    /// Number of consecutive failures after which the VM is not retried until an operator starts or redeploys it.
    pub(crate) attempts: u32,
    /// The delay before the first retry of a failed VM. It doubles with each failure.
    first_ms: u64,
}

pub(crate) fn retry_policy(state: &ClusterState, vm: &Vm) -> RetryPolicy {
    match state.target_spec(vm) {
        Some(spec) if spec.kind == VmKind::Task => {
            RetryPolicy { attempts: spec.restart.burst, first_ms: spec.restart.delay_ms }
        }
        _ => RetryPolicy { attempts: FAILURES_MAX, first_ms: BACKOFF_FIRST_MS },
    }
}

/// What a failed VM waits for before it is retried.
fn backoff(state: &ClusterState, vm: &Vm, now: UnixMillis) -> Option<WaitingOn> {
    let Run::Unplaced { why: Unplaced::Failed { at, host_failed, .. } } = &vm.run else {
        return None;
    };
    // A new generation resets the VM's failure count, so it is tried immediately.
    let (failures, tried) = (vm.failures, vm.tries());
    if tried == 0 {
        return None;
    }
    let RetryPolicy { attempts, first_ms } = retry_policy(state, vm);
    // A failure that is the host's fault, such as a full disk, may clear at any time, so the VM is retried without an
    // operator.
    if failures >= attempts && !host_failed {
        return Some(WaitingOn::Operator { failures });
    }
    let doubled = first_ms.saturating_mul(1 << (tried - 1).min(20));
    let pause = doubled.min(BACKOFF_MAX_MS.max(first_ms));
    // The failure has a timestamp in the future, from a clock that has since been corrected. Its age is unknown.
    if now.0.saturating_add(CLOCKS_DIFFER_MS) < at.0 {
        return None;
    }
    let until = UnixMillis(at.0.saturating_add(pause));
    (now < until).then_some(WaitingOn::Backoff { failures: tried, until })
}

#[cfg(test)]
mod tests;
