//! Assembles a node's measurements and its Prometheus endpoint.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_api::v1::host_monitoring_service_server::HostMonitoringServiceServer;
use blixard_core::access::state::Grants;
use blixard_core::ports::ingress::Proxy;
use blixard_core::problems;
use blixard_host::Host;
use blixard_linux::meter::KernelMeter;
use blixard_linux::systemd::Systemd;
use blixard_model::{NodeId, NodeName, STORE_DIR};
use blixard_server::{ConsoleAccess, Gate, Keyring, Monitor, Server};
use blixard_storage::DATA_DIRECTORIES;
use futures_util::future::{OptionFuture, join};
use tokio::time::timeout;

use super::api::HostApis;
use crate::cluster_backup::LastBackup;
use crate::config::Config;
use crate::metrics::node::{DaemonStatus, FileSystems, ServerStatus};
use crate::metrics::{
    ApiMetrics, ListNodes, MeteredFetcher, MeteredUnits, MeteredWatchdog, ProxySource, SampleSource, Samples,
    Sources, Targets, UsageMonitor, cluster,
};
use crate::net::metrics_listener;
use crate::system::SystemClock;

pub(super) type UsageService = HostMonitoringServiceServer<UsageMonitor>;

/// Collects the sources of metrics while the daemon is assembled.
pub(super) struct NodeMetrics<'a> {
    config: &'a Config,
    sources: Sources,
    units: Arc<MeteredUnits>,
    usage: Arc<UsageMonitor>,
}

impl<'a> NodeMetrics<'a> {
    pub(super) fn new(
        config: &'a Config,
        name: &NodeName,
        keyring: &Arc<Keyring>,
        systemd: &Arc<Systemd>,
    ) -> Self {
        let (meter, clock) = (Arc::new(KernelMeter::default()), Arc::new(SystemClock));
        let units = Arc::new(MeteredUnits::new(systemd.clone(), clock.clone()));
        let directories = vec![
            ("store", STORE_DIR.to_owned()),
            ("data", config.storage.data_dir.display().to_string()),
            ("state", config.host.state_dir.display().to_string()),
        ];
        // Each of these can be a file system of its own.
        let of_data = DATA_DIRECTORIES.map(|name| config.host.state_dir.join(name).display().to_string());
        let paths = directories.iter().map(|(_, path)| path.clone()).chain(of_data).collect();
        let usage = Arc::new(UsageMonitor::new(meter.clone(), units.clone(), clock).with_directories(paths));
        let mut sources = Sources::new(name.clone());
        sources.local = vec![
            Arc::new(DaemonSource(Arc::clone(keyring))),
            Arc::new(FileSystems { meter, directories }),
            usage.clone(),
            units.clone(),
        ];
        Self { config, sources, units, usage }
    }

    /// Adds a host's metrics, and returns the host with the ports that record them.
    pub(super) fn add_host(&mut self, host: Host) -> Host {
        let watchdog = Arc::new(MeteredWatchdog::new(host.watchdog, Arc::clone(&host.clock)));
        let closures = Arc::new(MeteredFetcher::register(host.closures, &mut self.sources.registry));
        self.sources.local.push(watchdog.clone());
        self.usage.add_guests(Arc::new(host.guests.clone()));
        self.usage.add_network(Arc::new(host.network.clone()));
        if let Some(gauge) = host.gauge.clone() {
            self.usage.add_capacity(Box::new(move || {
                let gauge = Arc::clone(&gauge);
                Box::pin(async move { gauge.disk_mib().await })
            }));
        }
        if let Some(places) = host.operations.places() {
            self.usage.add_places(places);
        }
        Host { units: self.units.clone(), watchdog, closures, ..host }
    }

    /// Adds the metrics of the proxy, if there is one, and returns it.
    pub(super) fn add_proxy(&mut self, proxy: Option<Arc<dyn Proxy>>) -> Option<Arc<dyn Proxy>> {
        proxy.inspect(|proxy| self.sources.local.push(Arc::new(ProxySource(Arc::clone(proxy)))))
    }

    /// Adds a server's metrics, and returns the gate that counts its calls.
    pub(super) fn add_server(&mut self, server: &Server, hosts: Arc<dyn ConsoleAccess>) -> Gate {
        let last_backup = LastBackup::below(&self.config.storage.data_dir);
        let checked = last_backup.clone();
        self.usage.add_backups(Box::new(move || checked.is_refused()));
        self.sources.local.push(Arc::new(ServerSource { server: server.clone(), last_backup }));
        let monitor = blixard_server::Monitor::new(server.clone(), hosts);
        let vm_labels = self.config.metrics.vm_labels.clone();
        self.sources.cluster.push(Arc::new(ClusterSource { server: server.clone(), monitor, vm_labels }));
        let calls = ApiMetrics::register(&mut self.sources.registry);
        Gate::new(server.clone()).with_observer(Arc::new(calls))
    }

    pub(super) fn host_apis(&self, agent: Option<Host>) -> HostApis {
        let usage = Arc::clone(&self.usage).service();
        HostApis { agent, state_dir: self.config.host.state_dir.clone(), usage }
    }

    /// Records the VMs' history, and serves the metrics if `metrics.listen` is set.
    pub(super) fn run(self, here: NodeId, nodes: ListNodes) -> impl Future<Output = ()> + use<> {
        let Self { config, sources, usage, .. } = self;
        let token_file = config.metrics.token_file.clone();
        let targets = config.metrics.listen.map(|listen| Targets { here, listen, nodes });
        let serving = targets.map(|targets| metrics_listener::serve(sources, targets, token_file));
        async move {
            join(usage.run(), OptionFuture::from(serving)).await;
        }
    }
}

/// How long a scrape waits for a quorum. It covers an election.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);

async fn blocking<T: Default + Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.unwrap_or_default()
}

struct DaemonSource(Arc<Keyring>);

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

struct ServerSource {
    server: Server,
    last_backup: LastBackup,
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

struct ClusterSource {
    server: Server,
    monitor: Monitor,
    /// The keys of the VMs' labels to export.
    vm_labels: Vec<String>,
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
