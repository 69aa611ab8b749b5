//! When newer rules begin to hold ([`crate::state_machine::version`]).

use blixard_types::NodeId;

use super::{ApplyContext, Rejection};
use crate::state_machine::command::Outcome;
use crate::state_machine::state::{ClusterState, Role};
use crate::state_machine::version::StateMachineVersion;

impl ClusterState {
    /// A server says up to which rules its program knows them. Fewer than before, after a downgrade, count too.
    pub(super) fn announce_version(
        &mut self,
        server: NodeId,
        newest: StateMachineVersion,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let node = self.known_node(server)?;
        if std::mem::replace(&mut node.machine_version, newest) == newest {
            return Ok(Outcome::Unchanged);
        }
        self.review_version();
        Ok(context.changed())
    }

    /// From the next entry on, what all servers know holds. It never becomes less: what was applied by newer rules
    /// cannot be gone on with by older ones.
    pub(super) fn review_version(&mut self) {
        let servers = self.nodes.values().filter(|node| node.roles.contains(&Role::Server));
        let known_to_all = servers.map(|node| node.machine_version).min();
        self.machine_version = self.machine_version.max(known_to_all.unwrap_or_default());
    }
}
