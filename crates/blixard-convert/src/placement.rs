//! Converts the settings for placement, and rebalance plans.

use blixard_core::model::{ClusterState, Eligibility, Preemption};
use blixard_core::scheduler::rebalance::plan::{Move, RebalancePlan, Share};
use blixard_core::time::UnixMillis;
use blixard_model::NodeId;

use crate::{ConvertError, name_or_empty, v1};

/// Converts the protobuf boolean to the cluster's preemption setting.
pub fn preemption(on: bool) -> Preemption {
    if on { Preemption::On } else { Preemption::Off }
}

/// Converts a rebalance plan to its client API form.
pub fn rebalance_view(state: &ClusterState, plan: &RebalancePlan) -> v1::RebalanceResponse {
    let name = |node: &NodeId| name_or_empty(state, *node);
    let share = |share: Share| u32::try_from(share.0).unwrap_or(u32::MAX);
    let moved = |entry: &Move| v1::VmMove {
        vm: entry.vm.to_string(),
        from: name(&entry.from),
        to: name(&entry.to),
        because: entry.reason.to_string(),
    };
    let host = |(node, (now, then)): (&NodeId, &(Share, Share))| v1::HostShare {
        node: name(node),
        now: share(*now),
        then: share(*then),
    };
    let ordered = state.rebalancing.as_ref().map_or(0, |rebalancing| rebalancing.moves.len());
    let moving = state.vms.keys().filter_map(|id| state.movement(id));
    let under_way = ordered.saturating_add(moving.count());
    v1::RebalanceResponse {
        moves: plan.moves.iter().map(moved).collect(),
        hosts: plan.hosts.iter().map(host).collect(),
        unfinished: 0,
        under_way: under_way as u64,
        revision: state.applied.revision().0,
    }
}

/// Decodes a host's eligibility for new VMs.
/// Fails if the enum value is unspecified or unknown.
pub fn eligibility_from(
    eligibility: i32,
    max_parallel: u32,
    deadline: Option<UnixMillis>,
) -> Result<Eligibility, ConvertError> {
    match v1::Admission::try_from(eligibility) {
        Ok(v1::Admission::Open) => Ok(Eligibility::Open),
        Ok(v1::Admission::Cordoned) => Ok(Eligibility::Cordoned),
        Ok(v1::Admission::Draining) => Ok(Eligibility::Draining { max_parallel, deadline }),
        Ok(v1::Admission::Unspecified) | Err(_) => {
            Err(ConvertError::of("admission", &format!("unknown value {eligibility}")))
        }
    }
}
