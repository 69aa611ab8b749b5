//! A host with the real agent and real volumes, whose VMs are fake units.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use blixard_api::v1::console_service_client::ConsoleServiceClient;
use blixard_api::v1::host_data_service_client::HostDataServiceClient;
use blixard_api::v1::host_file_service_client::HostFileServiceClient;
use blixard_api::v1::host_guest_service_client::HostGuestServiceClient;
use blixard_api::v1::host_monitoring_service_client::HostMonitoringServiceClient;
use blixard_api::v1::host_network_service_client::HostNetworkServiceClient;
use blixard_api::v1::host_service_client::HostServiceClient;
use blixard_api::v1::operation_peer_service_client::OperationPeerServiceClient;
use blixard_api::v1::secret_peer_service_client::SecretPeerServiceClient;
use blixard_convert::Hello;
use blixard_core::cluster::state::version::SUPPORTED_VERSIONS;
use blixard_core::host::unit::{ENV_RUNTIME_DIR, HostLayout};
use blixard_core::model::{HostPolicy, NodeFacts};
use blixard_core::network::haproxy::ProxySettings;
use blixard_core::ports::Entropy as _;
use blixard_core::ports::closure::{ClosureFetcher, FetchError, FetchProgress, HeldClosure};
use blixard_core::ports::nix::NixStore as _;
use blixard_core::ports::units::UnitManager as _;
use blixard_fakes::accounts::FakeAccounts;
use blixard_fakes::devices::FakeDevices;
use blixard_fakes::host_network::FakeHostNetwork;
use blixard_fakes::hypervisor::FakeHypervisor;
use blixard_fakes::journal::FakeJournal;
use blixard_fakes::lease_watchdog::FakeWatchdog;
use blixard_fakes::meter::FakeMeter;
use blixard_fakes::networks::FakeNetworks;
use blixard_fakes::nix::FakeNix;
use blixard_fakes::sleep_inhibitor::FakeSleepInhibitor;
use blixard_fakes::units::{FakeProgram, FakeUnits};
use blixard_host::guest::{self, Guests};
use blixard_host::network::ClusterNetwork;
use blixard_host::probe::NetworkProbe;
use blixard_host::{AccessError, Host, Offload, RestartLease, ServerAccess, console, import};
use blixard_model::{ClosureRef, DaemonId, NodeId, VmId};
use blixard_network::{HaProxy, LinuxNetwork, NetworkSettings};
use blixard_server::ConsoleAccess;
use blixardd::metrics::{MeteredUnits, UsageMonitor};
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::{Channel, Endpoint};

use super::programs::Processes;
use super::system::{KernelEntropy, SystemClock};
use super::{FIRST, storage};
use crate::{DAEMON, HOME};

pub(super) struct FakeHost {
    host: Host,
    state_dir: PathBuf,
    units: FakeUnits,
    pub(super) hypervisor: FakeHypervisor,
    pub(super) journal: FakeJournal,
    agent: JoinSet<()>,
}

impl FakeHost {
    pub(super) fn new(node: NodeId, builder: &FakeNix) -> Self {
        let (units, hypervisor, journal) = (FakeUnits::new(), FakeHypervisor::default(), FakeJournal::new());
        let state_dir = Path::new(HOME).join(format!("n{node}"));
        std::fs::create_dir(&state_dir).unwrap();
        let store = if node == FIRST { builder.clone() } else { FakeNix::new() };
        let (clock, volumes) = (Arc::new(SystemClock), storage::volumes(&state_dir));
        let below = |name: &str| state_dir.join(name).display().to_string();
        let host = Host {
            hello: Hello { node, daemon: DaemonId([0; 16]), boot: "boot".to_owned(), facts: facts(node) },
            name: format!("n{node}"),
            layout: HostLayout {
                state_dir: state_dir.display().to_string(),
                runtime_dir: below("run"),
                epochs_dir: below("epochs"),
                secrets_dir: below("secrets"),
                sharing: storage::sharing(),
                virtiofsd: "/bin/virtiofsd".to_owned(),
                ..HostLayout::default()
            },
            servers: Arc::new(Sockets(node)),
            units: Arc::new(units.clone()),
            hypervisor: Arc::new(hypervisor.clone()),
            watchdog: Arc::new(FakeWatchdog::new(clock.clone())),
            sleep_inhibitor: Arc::new(FakeSleepInhibitor::default()),
            accounts: Arc::new(FakeAccounts::default()),
            named_accounts: Vec::new(),
            networks: Arc::new(FakeNetworks::default()),
            devices: Arc::new(FakeDevices::default()),
            volumes: Arc::new(volumes.clone()),
            operations: storage::operations(node, volumes, &state_dir),
            gauge: None,
            rbd: None,
            store: Arc::new(store.clone()),
            new_roots: blixard_host::RootQueue::default(),
            stopped: tokio::sync::watch::Sender::default(),
            closures: Arc::new(Copier { from: builder.clone(), to: store }),
            journal: Arc::new(journal.clone()),
            probe: Arc::new(NetworkProbe),
            guests: Guests::new(&state_dir),
            network: network(node, &state_dir),
            clock,
            offload: Offload::Threads,
        };
        Self { host, state_dir, units, hypervisor, journal, agent: JoinSet::new() }
    }

    pub(super) fn add_services(&self, routes: Routes) -> Routes {
        let Host { units, clock, .. } = self.host.clone();
        let units = Arc::new(MeteredUnits::new(units, clock.clone()));
        let usage = Arc::new(UsageMonitor::new(Arc::new(FakeMeter::default()), units, clock));
        usage.add_guests(Arc::new(self.host.guests.clone()));
        usage.add_network(Arc::new(self.host.network.clone()));
        routes
            .add_service(usage.service())
            .add_service(self.host.operations.service())
            .add_service(self.host.operations.file_service())
            .add_service(self.host.network.service())
            .add_service(guest::service(self.host.guests.clone()))
            .add_service(import::service(Some(self.host.clone())))
            .add_service(console::service(self.host.journal.clone(), &self.state_dir))
    }

    pub(super) fn move_routes(&self) -> Routes {
        Routes::new(self.host.operations.move_service())
    }

    /// Like a start of the daemon. The units stay as they are.
    pub(super) fn start_agent(&mut self) {
        self.host.hello.daemon = DaemonId(KernelEntropy.id());
        let host = self.host.clone();
        self.agent.spawn(host.network.clone().run(host.servers.clone()));
        self.agent.spawn(async {
            let (_lease, requests) = RestartLease::new();
            blixard_host::run(host, requests).await.unwrap();
        });
    }

    pub(super) async fn stop_agent(&mut self) {
        self.agent.shutdown().await;
    }

    /// Sets what the guests do that start from now on.
    pub(super) fn set_program(&self, does: FakeProgram) {
        self.units.program(&self.host.layout.lease_program, does);
    }

    /// The VMs that have a process, as `[NAME:GENERATION …]`.
    pub(super) async fn running(&self) -> String {
        let units = self.units.observe().await.unwrap().into_iter().filter(|unit| unit.main_pid.is_some());
        let units: Vec<_> =
            units.map(|unit| format!("{}:{}", unit.vm.name(), unit.generation.unwrap())).collect();
        format!("[{}]", units.join(" "))
    }

    /// Serves a console that has printed a prompt, and echoes its input.
    pub(super) fn serve_console(&self, vm: &VmId) {
        let dir = PathBuf::from(&self.units.unit(vm).unwrap().environment[ENV_RUNTIME_DIR]);
        std::fs::create_dir_all(&dir).unwrap();
        let listener = UnixListener::bind(dir.join("console.sock")).unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let (prompt, (mut reader, mut writer)) = (b"login: ", stream.split());
                let header = [1, prompt.len() as u64, prompt.len() as u64].map(u64::to_be_bytes);
                writer.write_all(&[header.as_flattened(), prompt].concat()).await.unwrap();
                drop(tokio::io::copy(&mut reader, &mut writer).await);
            }
        });
    }
}

fn facts(node: NodeId) -> NodeFacts {
    NodeFacts {
        cpus: 4,
        memory_mib: 8192,
        system: "x86_64-linux".to_owned(),
        kvm: true,
        kernel: "6.12".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        disk_mib: Some(4096),
        hypervisors: [].into(),
        nix_version: "2.26.3".to_owned(),
        policy: HostPolicy {
            labels: [("zone".to_owned(), format!("z{node}"))].into(),
            sharing: storage::sharing(),
            ..HostPolicy::default()
        },
        shared: [].into(),
        machine_version: SUPPORTED_VERSIONS.newest,
        restart_lease_ms: 0,
        cpu: "cpu".to_owned(),
        has_ceph: false,
    }
}

/// All hosts share the test's network namespace, so only the first one changes it.
fn network(node: NodeId, state_dir: &Path) -> ClusterNetwork {
    if node != FIRST {
        return ClusterNetwork::new(node, None, Arc::new(FakeHostNetwork::default()), None);
    }
    let (services, key_file) = (Arc::new(Processes::default()), state_dir.join("wireguard.key"));
    let settings = NetworkSettings {
        proxy: None,
        node,
        port: 7441,
        restricted_ports: [].into(),
        forward_all: None,
        key_file,
        peers: [].into(),
        program: DAEMON.into(),
    };
    let log = Arc::new(blixard_linux::systemd::Journalctl::new("journalctl"));
    let proxy =
        Arc::new(HaProxy::new(services.clone(), "/run/test/ingress-bin", ProxySettings::default(), log));
    let proxy = Path::new("ingress-bin").exists().then_some(proxy as _);
    ClusterNetwork::new(node, None, Arc::new(LinuxNetwork::new(settings, services)), proxy)
}

/// Copies closures from the builder's store.
struct Copier {
    from: FakeNix,
    to: FakeNix,
}

#[async_trait]
impl ClosureFetcher for Copier {
    async fn fetch(
        &self,
        _: VmId,
        closure: ClosureRef,
        _: Vec<NodeId>,
        _: FetchProgress,
    ) -> Result<HeldClosure, FetchError> {
        let manifest = self.from.closure(closure.root).await.map_err(|_| FetchError::NoPeers)?;
        for record in manifest.records() {
            self.to.add_record(record.clone());
        }
        Ok(HeldClosure(Box::new(())))
    }
}

/// A host's socket has its own services and the server's.
pub(super) fn socket(node: NodeId) -> PathBuf {
    if node == FIRST { "/run/blixard/blixardd.sock".into() } else { format!("{HOME}/n{node}.sock").into() }
}

fn channel(node: NodeId) -> Channel {
    connect(&socket(node))
}

pub(super) fn connect(socket: &Path) -> Channel {
    Endpoint::from_shared(format!("unix://{}", socket.display())).unwrap().connect_lazy()
}

/// The socket on which `to` takes every caller for `from`.
pub(super) fn peer_socket(from: NodeId, to: NodeId) -> PathBuf {
    format!("{HOME}/n{from}-to-n{to}.sock").into()
}

/// The connections of this node to the others.
pub(super) struct Sockets(pub(super) NodeId);

#[async_trait]
impl ServerAccess for Sockets {
    async fn connect(&self) -> Result<HostServiceClient<Channel>, AccessError> {
        Ok(HostServiceClient::new(channel(self.0)))
    }

    async fn secrets(&self) -> Result<SecretPeerServiceClient<Channel>, AccessError> {
        Ok(SecretPeerServiceClient::new(channel(self.0)))
    }

    async fn operations(&self) -> Result<OperationPeerServiceClient<Channel>, Status> {
        Ok(OperationPeerServiceClient::new(channel(self.0)))
    }
}

#[async_trait]
impl ConsoleAccess for Sockets {
    async fn of(&self, node: NodeId) -> Result<ConsoleServiceClient<Channel>, Status> {
        Ok(ConsoleServiceClient::new(channel(node)))
    }

    async fn guests_of(&self, node: NodeId) -> Result<HostGuestServiceClient<Channel>, Status> {
        Ok(HostGuestServiceClient::new(channel(node)))
    }

    async fn network_of(&self, node: NodeId) -> Result<HostNetworkServiceClient<Channel>, Status> {
        Ok(HostNetworkServiceClient::new(channel(node)))
    }

    async fn data_of(&self, node: NodeId) -> Result<HostDataServiceClient<Channel>, Status> {
        Ok(HostDataServiceClient::new(channel(node)))
    }

    async fn files_of(&self, node: NodeId) -> Result<HostFileServiceClient<Channel>, Status> {
        Ok(HostFileServiceClient::new(channel(node)))
    }

    async fn monitoring_of(&self, node: NodeId) -> Result<HostMonitoringServiceClient<Channel>, Status> {
        Ok(HostMonitoringServiceClient::new(channel(node)))
    }
}
