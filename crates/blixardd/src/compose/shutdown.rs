//! What a daemon does between SIGTERM and its exit, so that stopping it on purpose kills no VM.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use blixard_host::{Host, RestartLease};
use blixard_server::{Server, pause_before_shutdown, resume_after_restart};
use tokio::sync::Notify;

use super::{RunError, background};

/// How long the shutdown waits for queued audit entries. A failing disk must not delay it.
const AUDIT_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The components that must act before the daemon stops: the server and the host agent. Each registers here once it has
/// started.
#[derive(Clone, Default)]
pub(super) struct Shutdown(Arc<Parts>);

#[derive(Default)]
struct Parts {
    server: OnceLock<Server>,
    agent: OnceLock<RestartLease>,
    begun: Notify,
}

impl Shutdown {
    /// Runs the host agent. At shutdown, the agent requests a longer lease, so that its VMs keep running while the
    /// daemon is down.
    pub(super) async fn run_agent(self, host: Host) -> Result<(), RunError> {
        let (lease, requests) = RestartLease::new();
        self.0.agent.get_or_init(|| lease);
        Ok(blixard_host::run(host, requests).await?)
    }

    /// Resumes failover if this server paused it at its last shutdown, and registers the server so that the next
    /// shutdown can pause it again.
    pub(super) async fn guard_quorum(self, server: Server) -> Result<(), RunError> {
        self.0.server.get_or_init(|| server.clone());
        background(async {
            tokio::select! {
                biased;
                () = self.0.begun.notified() => {}
                () = resume_after_restart(server) => {}
            }
        })
        .await
    }

    /// Waits for `stop_signal`, prepares the shutdown, and returns when the daemon may exit. The daemon's tasks must
    /// keep running until then.
    pub(super) async fn after(&self, stop_signal: impl Future<Output = ()>) {
        stop_signal.await;
        self.0.begun.notify_one();
        if let Some(server) = self.0.server.get() {
            pause_before_shutdown(server).await;
        }
        // Extend the host's lease, so that its VMs outlive the daemon. This is skipped while failover is paused,
        // because the lease then has no deadline.
        if let Some(agent) = self.0.agent.get() {
            agent.obtain().await;
        }
        if let Some(server) = self.0.server.get() {
            let _ = tokio::time::timeout(AUDIT_FLUSH_TIMEOUT, server.audit.flush()).await;
        }
    }
}
