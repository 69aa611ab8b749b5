//! Applies pauses of failover and lease extensions (lease rules R14 and R15).

use blixard_model::{DaemonId, NodeId, Revision};

use crate::apply::ApplyContext;
use crate::model::command::Outcome;
use crate::model::rejection::Rejection;
use crate::model::{ClusterState, EventKind, Fence, LeaseExtension, Node, Pause, Presence, Role};

impl ClusterState {
    pub(crate) fn pause_failover(
        &mut self,
        server: Option<NodeId>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        server.map(|node| self.known_node(node).map(drop)).transpose()?;
        let is_connected = |host: &Node| host.presence == Presence::Present && host.session.is_some();
        let has_deadline =
            |host: &NodeId| self.fencing.since.is_some() && self.nodes.get(host).is_some_and(is_connected);
        let unconfirmed = self.hosts().filter(has_deadline).collect();
        let begun =
            Pause { since: context.revision, by_operator: false, for_servers: [].into(), unconfirmed };
        let pause = self.pause.get_or_insert(begun);
        let is_new = match server {
            Some(server) => pause.for_servers.insert(server),
            None => !std::mem::replace(&mut pause.by_operator, true),
        };
        if !is_new {
            return Ok(Outcome::Unchanged);
        }
        self.review_pause(context);
        self.note(context, EventKind::FailoverPaused { server });
        Ok(context.changed())
    }

    pub(crate) fn resume_failover(&mut self, server: Option<NodeId>, context: ApplyContext) -> Outcome {
        let Some(pause) = &mut self.pause else { return Outcome::Unchanged };
        match server {
            Some(server) if pause.for_servers.remove(&server) => {}
            Some(_) => return Outcome::Unchanged,
            None => (pause.by_operator, pause.for_servers) = (false, [].into()),
        }
        self.review_pause(context);
        context.changed()
    }

    /// While failover is paused, marks every host, including new ones, as possibly holding a lease without a deadline.
    /// Ends the pause once neither an operator nor a server needs it.
    pub(crate) fn review_pause(&mut self, context: ApplyContext) {
        let Some(pause) = &mut self.pause else { return };
        let nodes = &mut self.nodes;
        pause.for_servers.retain(|id| nodes.get(id).is_some_and(|node| node.roles.contains(&Role::Server)));
        pause.unconfirmed.retain(|id| nodes.contains_key(id));
        if self.fencing.since.is_some() {
            for host in nodes.values_mut().filter(|node| node.fence != Fence::None) {
                host.fence = Fence::Disarmed;
            }
        }
        if !pause.by_operator && pause.for_servers.is_empty() {
            self.pause = None;
            // A host's confirmation of a lease deadline from before the failover pause must not count after the pause.
            self.fencing.since = self.fencing.since.map(|_| context.revision);
            self.note(context, EventKind::FailoverResumed);
        }
    }

    pub(crate) fn confirm_pause(&mut self, node: NodeId, since: Revision, context: ApplyContext) -> Outcome {
        let pause = self.pause.as_mut().filter(|pause| pause.since == since);
        if pause.is_some_and(|pause| pause.unconfirmed.remove(&node)) {
            context.changed()
        } else {
            Outcome::Unchanged
        }
    }

    pub(crate) fn extend_lease(
        &mut self,
        node: NodeId,
        daemon: DaemonId,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let requested = self.restart_lease_ms(node);
        let host = self.node_with_session(node, daemon)?;
        if host.presence != Presence::Present {
            return Err(Rejection::HostLost { node });
        }
        if requested == 0 || host.extension.is_some_and(|extension| extension.daemon == daemon) {
            return Ok(Outcome::Unchanged);
        }
        // Keep the longer of the two lease extensions, because the lease watchdog may keep the later deadline, even if an
        // earlier daemon requested it.
        let lease_ms = host.extension.map_or(requested, |earlier| earlier.lease_ms.max(requested));
        host.extension = Some(LeaseExtension { daemon, lease_ms, since: context.revision });
        self.note(context, EventKind::LeaseExtended { node, lease_ms });
        Ok(context.changed())
    }

    pub(crate) fn end_extension(&mut self, node: NodeId, since: Revision, context: ApplyContext) -> Outcome {
        let host = self.nodes.get_mut(&node);
        let ended = host.and_then(|host| host.extension.take_if(|extension| extension.since == since));
        ended.map_or(Outcome::Unchanged, |_| context.changed())
    }
}
