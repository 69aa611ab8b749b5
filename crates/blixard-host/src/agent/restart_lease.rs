//! Obtains an extended lease before the daemon stops on purpose, so that its VMs outlast an upgrade (lease rule R15).

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::Agent;
use super::host_shutdown::shutdown_marker_exists;
use super::slot::Task;

/// How long a stopping daemon tries to extend its lease. The leader may be unreachable.
const EXTEND_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before the next heartbeat, if the leader answered the last one before it had committed the lease extension.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Tells a running host agent that its daemon is about to stop.
#[derive(Debug, Clone)]
pub struct RestartLease(mpsc::Sender<oneshot::Sender<()>>);

/// The agent's end of a [`RestartLease`].
#[derive(Debug)]
pub struct RestartLeaseRequests(pub(super) mpsc::Receiver<oneshot::Sender<()>>);

impl RestartLease {
    /// Creates a handle, and the receiver to pass to [`crate::run`].
    pub fn new() -> (Self, RestartLeaseRequests) {
        let (sender, receiver) = mpsc::channel(1);
        (Self(sender), RestartLeaseRequests(receiver))
    }

    /// Returns once the lease watchdog holds an extended lease, none is needed, or none could be obtained in time.
    pub async fn obtain(&self) {
        let (reply, obtained) = oneshot::channel();
        if self.0.try_send(reply).is_ok() && tokio::time::timeout(EXTEND_TIMEOUT, obtained).await.is_err() {
            tracing::warn!(
                "cannot extend the lease; this host's VMs are killed unless the daemon is back before it expires"
            );
        }
    }
}

impl Agent {
    /// Starts to request an extended lease. Dropping `reply` instead tells the caller that none is needed.
    pub(super) fn on_stopping(&mut self, reply: oneshot::Sender<()>) {
        // If the machine is shutting down, a longer lease would only delay the failover of its VMs.
        let has_vms = !self.units.is_empty() || self.slots.values().any(|slot| slot.runs(Task::Start));
        if has_vms && !shutdown_marker_exists() && self.lease.can_be_extended() {
            self.stopping = Some(reply);
            self.send_heartbeat();
        }
    }

    /// Continues a request for an extended lease, after the lease watchdog has confirmed the newest lease deadline.
    pub(super) fn check_extension(&mut self) {
        if self.stopping.as_ref().is_some_and(|reply| !reply.is_closed()) && self.lease.can_be_extended() {
            self.heartbeat_at = self.heartbeat_at.min(Instant::now() + RETRY_DELAY);
        } else if self.stopping.take().is_some_and(|reply| reply.send(()).is_ok()) {
            tracing::info!(lease_ms = self.lease.pace.restart_lease_ms, "extended the lease before stopping");
        }
    }
}
