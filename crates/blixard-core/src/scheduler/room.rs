//! Finds the outgoing VMs that must stop early, because a VM of their deployment has no host beside them.

use blixard_model::{NodeId, VmId};

use crate::model::ClusterState;
use crate::model::command::RolloutCommand;
use crate::time::UnixMillis;

/// The next command that makes room, if any would help.
pub fn plan(state: &ClusterState, now: UnixMillis) -> Option<RolloutCommand> {
    let mut open = state.rollouts.deployments.values().filter(|record| record.is_open());
    open.find_map(|record| {
        let outgoing: Vec<&VmId> =
            record.removed.iter().filter(|id| state.is_outgoing(id) && state.is_placed(id)).collect();
        // The capacity of a VM that is already stopping may be enough.
        let is_stopping =
            |id: &&VmId| state.vms.get(*id).is_some_and(|vm| !vm.wanted() && !state.is_offline(vm));
        if outgoing.is_empty() || outgoing.iter().any(is_stopping) {
            return None;
        }
        let waiting = super::plan(state, now).waiting;
        let (successor, _) =
            waiting.iter().find(|(id, reason)| record.steps.contains_key(*id) && reason.is_for_a_host())?;
        let mut then = state.clone();
        then.vms.retain(|id, _| !outgoing.contains(&id));
        let host = host_of(&then, successor, now)?;
        let mut then = state.clone();
        let mut vms = Vec::new();
        for (id, _) in state.vms.on(host).into_iter().filter(|(id, _)| outgoing.contains(id)) {
            then.vms.remove(id);
            vms.push(id.clone());
            if host_of(&then, successor, now).is_some() {
                break;
            }
        }
        (!vms.is_empty()).then(|| RolloutCommand::MakeRoom { vms, successor: successor.clone() })
    })
}

fn host_of(state: &ClusterState, id: &VmId, now: UnixMillis) -> Option<NodeId> {
    let placements = super::plan(state, now).placements;
    placements.iter().find(|placement| placement.vm == *id).map(|placement| placement.node)
}
