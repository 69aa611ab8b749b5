//! Rejects commands that some server's version does not support yet, because a server stops at an unknown command.

use blixard_core::model::version::StateMachineVersion;
use blixard_core::model::{ClusterState, Role};
use blixard_proto::hint::with_hint;
use tonic::Status;

/// Fails unless the cluster has reached the state machine version that `feature` needs. The active version never
/// decreases, so the check still holds when the command is applied.
pub(crate) fn require(
    state: &ClusterState,
    needed: StateMachineVersion,
    feature: &str,
) -> Result<(), Status> {
    let active = state.machine_version;
    if active >= needed {
        return Ok(());
    }
    let servers = state.nodes.values().filter(|node| node.roles.contains(&Role::Server));
    let older: Vec<_> =
        servers.filter(|node| node.machine_version < needed).map(|node| node.name.as_str()).collect();
    let text =
        format!("{feature} needs state machine version {needed}, but the cluster uses version {active}");
    Err(with_hint(Status::failed_precondition(text), &format!("upgrade blixardd on {}", older.join(", "))))
}

#[cfg(test)]
mod tests {
    use blixard_core::model::{Fence, Node};
    use blixard_proto::hint::hint_of;
    use blixard_types::NodeId;

    use super::*;

    #[test]
    fn refusal_names_servers_that_need_upgrade() {
        let mut state = ClusterState::default();
        for (id, role, version) in [(1, Role::Server, 2), (2, Role::Server, 1), (3, Role::Host, 0)] {
            let mut node = Node::new(format!("n{id}").parse().unwrap(), [role].into(), Fence::Open);
            node.machine_version = StateMachineVersion(version);
            state.nodes.insert(NodeId(id), node);
        }
        state.machine_version = StateMachineVersion(1);
        let refused = require(&state, StateMachineVersion::V2, "this").unwrap_err();
        assert_eq!(hint_of(&refused).unwrap(), "upgrade blixardd on n2");
        state.machine_version = StateMachineVersion::V2;
        require(&state, StateMachineVersion::V2, "this").unwrap();
    }
}
