//! Converts placement commands.

use blixard_core::model::Preemption;
use blixard_core::model::command::PlacementCommand;
use blixard_model::{Epoch, NodeId};

use super::too_new;
use crate::v1::{self, placement_command as message};
use crate::{ConvertError, preemption, vm_id};

pub(super) fn placement_to(command: &PlacementCommand) -> Result<v1::PlacementCommand, ConvertError> {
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
        _ => return Err(too_new()),
    };
    Ok(v1::PlacementCommand { command: Some(command) })
}

pub(super) fn placement_from(command: v1::PlacementCommand) -> Result<PlacementCommand, ConvertError> {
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
