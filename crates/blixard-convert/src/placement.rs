//! Converts placement commands and rebalance plans.

use blixard_core::model::command::PlacementCommand;
use blixard_core::model::{ClusterState, Preemption};
use blixard_core::scheduler::rebalance::plan::{Move, RebalancePlan, Share};
use blixard_model::{Epoch, NodeId};

use super::{ConvertError, vm_id};
use crate::v1::{self, placement_command as message};

pub(crate) fn placement_to(command: &PlacementCommand) -> v1::PlacementCommand {
    use message::Command as To;
    let command = match command {
        PlacementCommand::Rebalance { moves, max_parallel } => To::Rebalance(message::Rebalance {
            moves: moves
                .iter()
                .map(|(vm, epoch)| message::Placed { vm: vm.to_string(), epoch: epoch.0 })
                .collect(),
            max_parallel: *max_parallel,
        }),
        PlacementCommand::EndRebalance => To::EndRebalance(message::EndRebalance {}),
        PlacementCommand::SetPreemption { preemption } => {
            To::SetPreemption(message::Preemption { on: *preemption == Preemption::On })
        }
        PlacementCommand::SetStandby { vm, epoch, node } => To::SetStandby(message::Standby {
            vm: vm.to_string(),
            epoch: epoch.0,
            node: node.map(|node| node.0),
        }),
        PlacementCommand::Preempt { vm, epoch, by } => {
            To::Preempt(message::Preempt { vm: vm.to_string(), epoch: epoch.0, by: by.to_string() })
        }
    };
    v1::PlacementCommand { command: Some(command) }
}

pub(crate) fn placement_from(command: v1::PlacementCommand) -> Result<PlacementCommand, ConvertError> {
    use message::Command as From;
    let unknown = || ConvertError::of("placement", "unknown to this server");
    Ok(match command.command.ok_or_else(unknown)? {
        From::Rebalance(begin) => {
            let placed = |entry: &message::Placed| Ok((vm_id(&entry.vm)?, Epoch(entry.epoch)));
            let moves = begin.moves.iter().map(placed).collect::<Result<_, ConvertError>>()?;
            PlacementCommand::Rebalance { moves, max_parallel: begin.max_parallel }
        }
        From::EndRebalance(message::EndRebalance {}) => PlacementCommand::EndRebalance,
        From::SetPreemption(set) => PlacementCommand::SetPreemption { preemption: preemption(set.on) },
        From::SetStandby(set) => PlacementCommand::SetStandby {
            vm: vm_id(&set.vm)?,
            epoch: Epoch(set.epoch),
            node: set.node.map(NodeId),
        },
        From::Preempt(preempt) => PlacementCommand::Preempt {
            vm: vm_id(&preempt.vm)?,
            epoch: Epoch(preempt.epoch),
            by: vm_id(&preempt.by)?,
        },
    })
}

/// Converts the protobuf boolean to the cluster's preemption setting.
#[must_use]
pub fn preemption(on: bool) -> Preemption {
    if on { Preemption::On } else { Preemption::Off }
}

/// Converts a rebalance plan to its client API form.
#[must_use]
pub fn rebalance_view(state: &ClusterState, plan: &RebalancePlan) -> v1::RebalanceResponse {
    let name = |node: &NodeId| state.nodes.get(node).map_or_default(|node| node.name.to_string());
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
