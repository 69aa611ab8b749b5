//! What a daemon does between SIGTERM and its exit, so that stopping it on purpose kills no VM.

use std::sync::{Arc, OnceLock};

use blixard_host::{Host, RestartLease};
use blixard_server::{Server, pause_before_shutdown, resume_after_restart};
use tokio::sync::Notify;

use super::{RunError, background};

/// The parts of the daemon that must act before it stops. Each is known once it has started.
#[derive(Clone, Default)]
pub(super) struct Shutdown(Arc<Parts>);

#[derive(Default)]
struct Parts {
    server: OnceLock<Server>,
    agent: OnceLock<RestartLease>,
    begun: Notify,
}

impl Shutdown {
    /// Runs the host agent, which extends its lease at shutdown.
    pub(super) async fn run_agent(self, host: Host) -> Result<(), RunError> {
        let (lease, requests) = RestartLease::new();
        self.0.agent.get_or_init(|| lease);
        Ok(blixard_host::run_with(host, requests).await?)
    }

    /// Ends the pause of failover that this server's last shutdown began, and allows the next shutdown to begin one.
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

    /// Returns when the daemon may exit after `stop_signal`. Its tasks must keep running until then.
    pub(super) async fn after(&self, stop_signal: impl Future<Output = ()>) {
        stop_signal.await;
        self.0.begun.notify_one();
        if let Some(server) = self.0.server.get() {
            pause_before_shutdown(server).await;
        }
        // A lease has no deadline during a pause, and is then not extended.
        if let Some(agent) = self.0.agent.get() {
            agent.obtain().await;
        }
    }
}
