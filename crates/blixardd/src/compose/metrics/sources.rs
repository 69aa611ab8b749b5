//! Reads the values for metrics from a node's keys and from its server.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::access::methods::Method;
use blixard_core::access::state::Grants;
use blixard_core::problems;
use blixard_server::{CallObserver, Keyring, Monitor, Server};
use tokio::time::timeout;
use tonic::Code;

use crate::cluster_backup::LastBackup;
use crate::metrics::node::{DaemonStatus, ServerStatus};
use crate::metrics::{ApiMetrics, SampleSource, Samples, cluster};

/// How long a scrape waits for a quorum. It covers an election.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);

async fn blocking<T: Default + Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.unwrap_or_default()
}

pub(super) struct DaemonSource(pub(super) Arc<Keyring>);

#[async_trait]
impl SampleSource for DaemonSource {
    async fn collect(&self) -> Samples {
        let keyring = Arc::clone(&self.0);
        blocking(move || {
            let certificate_expiry =
                keyring.credentials().borrow().as_ref().map(|credentials| credentials.identity().not_after);
            let ca_expiry = keyring.files().root().ok().flatten().map(|root| root.not_after());
            DaemonStatus { version: env!("CARGO_PKG_VERSION"), certificate_expiry, ca_expiry }.samples()
        })
        .await
    }
}

pub(super) struct ServerSource {
    pub(super) server: Server,
    pub(super) last_backup: LastBackup,
}

#[async_trait]
impl SampleSource for ServerSource {
    async fn collect(&self) -> Samples {
        let (server, file) = (&self.server, self.last_backup.clone());
        let identity = server.state.read(|state| state.identity);
        let (read, storage, last_backup) = tokio::join!(
            timeout(QUORUM_TIMEOUT, server.consensus.linearize_by_lease()),
            server.membership.storage(),
            blocking(move || file.read(identity)),
        );
        let (raft, has_quorum) = (server.log.raft_status(), matches!(read, Ok(Ok(_))));
        ServerStatus { raft, has_quorum, storage: storage.ok(), last_backup }.samples()
    }
}

pub(super) struct ClusterSource {
    pub(super) server: Server,
    pub(super) monitor: Monitor,
    /// The keys of the VMs' labels to export.
    pub(super) vm_labels: Vec<String>,
}

#[async_trait]
impl SampleSource for ClusterSource {
    async fn collect(&self) -> Samples {
        let (server, keys) = (&self.server, self.vm_labels.clone());
        let measured = self.monitor.measure().await;
        let replication = server.membership.progress().unwrap_or_default();
        let samples = self.monitor.read(Grants::admin(), move |view| {
            let down = view.state.nodes.keys().copied().filter(|id| view.is_down(*id)).collect();
            let mut samples = cluster::samples(view.state, &down, &replication, view.now);
            cluster::add_vm_labels(&mut samples, view.state, &keys);
            cluster::add_problems(&mut samples, &problems::derive(view, &measured).open);
            samples
        });
        samples.await.unwrap_or_default()
    }
}

pub(super) struct ApiObserver(pub(super) ApiMetrics);

impl CallObserver for ApiObserver {
    fn responded(&self, method: &'static Method, latency: Duration) {
        self.0.responded(method, latency);
    }

    fn finished(&self, method: &'static Method, code: Code) {
        self.0.finished(method, code);
    }

    fn rate_limited(&self) {
        self.0.rate_limited();
    }
}
