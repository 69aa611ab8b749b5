//! Assembles the host agent, which starts and stops this node's VMs. It is the same on every node with the `host` role.

use std::sync::Arc;

use blixard_closure::{Downloads, Fetcher};
use blixard_convert::Hello;
use blixard_core::host::unit::HostLayout;
use blixard_core::model::NodeFacts;
use blixard_core::ports::ingress::Proxy;
use blixard_core::ports::moves::Pace;
use blixard_core::ports::{Clock, Entropy as _};
use blixard_host::guest::Guests;
use blixard_host::network::ClusterNetwork;
use blixard_host::probe::NetworkProbe;
use blixard_host::{Host, MoveLinks, Offload, ServerAccess};
use blixard_linux::pci::VfioDevices;
use blixard_linux::qmp::Qmp;
use blixard_linux::systemd::{Journalctl, Logind, Systemd, SystemdWatchdog, UserRecords};
use blixard_linux::tap::IpNetworks;
use blixard_model::lease_watchdog::EPOCHS_DIR;
use blixard_model::{DaemonId, NodeId, chain};
use blixard_network::{LinuxNetwork, NetworkSettings};
use blixard_nix::NixCli;
use blixard_storage::Restic;

use super::{RunError, programs};
use crate::config::Config;
use crate::identity::node_name;
use crate::net::cluster::ClosureAccess;
use crate::system::KernelEntropy;
use crate::transport::mesh::Mesh;
use crate::{facts, importer};

/// The host agent's dependencies that differ between servers and other hosts.
pub(super) struct AgentDeps {
    pub(super) node: NodeId,
    /// Connections to the cluster's leader, for sending heartbeats.
    pub(super) servers: Arc<dyn ServerAccess>,
    /// Connections to the other nodes, from which this host fetches Nix closures.
    pub(super) mesh: Mesh,
    pub(super) systemd: Arc<Systemd>,
    pub(super) nix: Arc<NixCli>,
    pub(super) clock: Arc<dyn Clock>,
    /// Lets the node's closure server relay what this host is fetching.
    pub(super) downloads: Downloads,
    /// The limit that moves share with the node's closure server.
    pub(super) uploads: Arc<dyn Pace>,
    pub(super) restic: Restic,
    pub(super) proxy: Option<Arc<dyn Proxy>>,
}

pub(super) fn agent(config: &Config, deps: AgentDeps) -> Result<Host, RunError> {
    let closures = fetcher(config, &deps)?;
    let AgentDeps { node, servers, mesh, systemd, nix, clock, uploads, restic, proxy, .. } = deps;
    let dial = Arc::new(move |node| mesh.dial_bulk(node));
    let links = MoveLinks::new(dial, crate::net::cluster::caller, uploads, closures.pace());
    let volumes = programs::volumes(config, &systemd);
    let ceph = programs::ceph(config, &systemd);
    let daemon = DaemonId(KernelEntropy.id());
    let facts = facts::facts(config);
    let layout = layout(config, &facts)?;
    let network = network(config, node, systemd.clone(), proxy)?;
    let guests = Guests::new(&config.host.state_dir);
    Ok(Host {
        hello: Hello { node, daemon, boot: facts::boot_id()?, facts },
        name: node_name(config.node.name.clone())?.to_string(),
        accounts: Arc::new(accounts(&layout)),
        named_accounts: config.host.accounts.clone(),
        layout,
        servers,
        watchdog: Arc::new(SystemdWatchdog::new(&systemd)),
        hypervisor: Arc::new(Qmp::default()),
        sleep_inhibitor: Arc::new(Logind::new(&systemd)),
        operations: programs::operations(config, &systemd, volumes.clone(), restic, links, ceph.clone())
            .with_guests(guests.clone()),
        rbd: ceph.map(|ceph| ceph as _),
        units: systemd,
        networks: Arc::new(IpNetworks::new(&config.host.ip_command)),
        devices: Arc::new(VfioDevices::default()),
        volumes: Arc::new(volumes),
        gauge: facts::gauge(config),
        store: nix,
        new_roots: blixard_host::RootQueue::default(),
        stopped: tokio::sync::watch::Sender::default(),
        closures,
        journal: Arc::new(Journalctl::new("journalctl")),
        probe: Arc::new(NetworkProbe),
        guests,
        network,
        clock,
        offload: Offload::Threads,
    })
}

fn network(
    config: &Config,
    node: NodeId,
    systemd: Arc<Systemd>,
    proxy: Option<Arc<dyn Proxy>>,
) -> std::io::Result<ClusterNetwork> {
    let settings = NetworkSettings {
        proxy: config.ingress.behind_proxy,
        node,
        port: config.network.port,
        restricted_ports: config.network.restricted_ports.clone(),
        forward_all: config.network.forward_all,
        key_file: config.storage.data_dir.join("wireguard.key"),
        peers: config.cluster.peers.clone(),
        program: std::env::current_exe()?,
    };
    let kernel = Arc::new(LinuxNetwork::new(settings, systemd));
    Ok(ClusterNetwork::new(node, config.network.lan.clone(), kernel, proxy))
}

/// The paths and devices that this host uses for VMs.
fn layout(config: &Config, facts: &NodeFacts) -> std::io::Result<HostLayout> {
    Ok(HostLayout {
        state_dir: config.host.state_dir.display().to_string(),
        runtime_dir: config.host.runtime_dir.display().to_string(),
        bridge: config.host.bridge.clone(),
        lans: config.network.lans.clone(),
        lease_program: lease_program(config)?,
        epochs_dir: EPOCHS_DIR.to_owned(),
        shared: config.host.shared_paths(),
        sharing: facts.policy.sharing.clone(),
        virtiofsd: facts::virtiofsd(config).unwrap_or_default().display().to_string(),
        credentials_dir: config.host.credentials_dir.display().to_string(),
        ..HostLayout::default()
    })
}

/// The per-VM Unix accounts of this host. If the host cannot resolve them, VMs whose specs name an existing account can
/// still run.
fn accounts(layout: &HostLayout) -> UserRecords {
    let accounts = UserRecords::new(layout.vms_dir());
    if let Err(error) = accounts.check() {
        let error = chain(&error);
        tracing::error!(error, "VMs without an account in their spec cannot run on this host");
    }
    accounts
}

/// The path of `blixard-lease`, the program that wraps each VM's start script to enforce the host's lease. By default
/// the program is next to this binary.
fn lease_program(config: &Config) -> std::io::Result<String> {
    if let Some(program) = &config.host.lease_command {
        return Ok(program.display().to_string());
    }
    let beside = std::env::current_exe()?.with_file_name("blixard-lease");
    Ok(beside.display().to_string())
}

/// Creates the component that fetches Nix closures from other nodes.
fn fetcher(config: &Config, deps: &AgentDeps) -> std::io::Result<Arc<Fetcher>> {
    let importer = importer::command(std::env::current_exe()?, &config.nix.store_command);
    let limits = config.transfer.fetch();
    let peers = Arc::new(ClosureAccess::new(deps.node, deps.mesh.clone(), limits));
    let fetcher = Fetcher::new(peers, deps.nix.clone(), importer, Arc::clone(&deps.clock), limits);
    Ok(Arc::new(fetcher.relaying(config.cluster.listen.is_some().then(|| deps.downloads.clone()))))
}
