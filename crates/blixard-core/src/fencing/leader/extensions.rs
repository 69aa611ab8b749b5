//! The leader's wait for the extended leases of hosts whose daemons were stopped on purpose (lease rule R15).

use std::collections::BTreeMap;

use blixard_model::{NodeId, Revision};

use crate::model::{ClusterState, LeaseExtension};
use crate::time::BootMillis;

/// The longer leases for stopping daemons that this leader has seen since its election, by host.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Extensions(BTreeMap<NodeId, Wait>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Wait {
    /// The revision of the cluster state that recorded the lease extension, which distinguishes it from the host's
    /// other extensions.
    since: Revision,
    /// The latest instant at which an extended lease that this leader granted to the host can have begun.
    from: BootMillis,
    /// Whether this leader has proposed to end the host's lease extension. The leader then grants no more extended
    /// leases under that extension.
    ending: bool,
}

impl Extensions {
    fn wait_for(&mut self, node: NodeId, extension: LeaseExtension, now: BootMillis) -> &mut Wait {
        let begun = Wait { since: extension.since, from: now, ending: false };
        let wait = self.0.entry(node).or_insert(begun);
        if wait.since != extension.since {
            *wait = Wait { from: wait.from.max(now), ..begun };
        }
        wait
    }

    /// The duration of the extended lease for a stopping daemon's heartbeat that arrived at `received`, or `None` if
    /// the extension is ending.
    pub(super) fn grant(
        &mut self,
        node: NodeId,
        extension: LeaseExtension,
        received: BootMillis,
    ) -> Option<u64> {
        let wait = self.wait_for(node, extension, received);
        (!wait.ending).then(|| {
            wait.from = wait.from.max(received);
            extension.lease_ms
        })
    }

    /// Finds the hosts whose extended leases have expired. Time before `earliest` does not count towards the expiry.
    pub(super) fn expired(
        &mut self,
        state: &ClusterState,
        earliest: BootMillis,
        now: BootMillis,
    ) -> Vec<(NodeId, Revision)> {
        self.0.retain(|node, _| state.nodes.get(node).is_some_and(|host| host.extension.is_some()));
        let extensions = state.nodes.iter().filter_map(|(&node, host)| Some((node, host.extension?)));
        let expired = extensions.filter(|&(node, extension)| {
            let wait = self.wait_for(node, extension, now);
            wait.ending |=
                now.since(wait.from.max(earliest)) > state.extension_timeout_ms(extension.lease_ms);
            wait.ending
        });
        expired.map(|(node, extension)| (node, extension.since)).collect()
    }
}
