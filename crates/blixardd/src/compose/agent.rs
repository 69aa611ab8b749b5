//! The host agent, the same on every node with the role host.

use std::sync::Arc;

use blixard_closure::Fetcher;
use blixard_core::host::unit::HostLayout;
use blixard_core::ports::{Clock, Entropy as _};
use blixard_core::state_machine::state::NodeFacts;
use blixard_host::probe::NetworkProbe;
use blixard_host::{Host, Offload, ServerAccess};
use blixard_linux::pci::VfioDevices;
use blixard_linux::tap::IpNetworks;
use blixard_linux::volume::DiskVolumes;
use blixard_nix::NixCli;
use blixard_proto::Hello;
use blixard_systemd::{Journalctl, Logind, Systemd, SystemdWatchdog, UserRecords};
use blixard_types::lease_watchdog::EPOCHS_DIR;
use blixard_types::{DaemonId, NodeId, chain};

use super::RunError;
use crate::config::Config;
use crate::identity::node_name;
use crate::net::cluster::{ClosureAccess, Mesh};
use crate::system::KernelEntropy;
use crate::{facts, importer};

/// What an agent is made of that depends on the kind of its node.
pub(super) struct Surroundings {
    pub(super) node: NodeId,
    /// How it reaches the leader.
    pub(super) servers: Arc<dyn ServerAccess>,
    /// How it reaches those that have closures.
    pub(super) mesh: Mesh,
    pub(super) systemd: Arc<Systemd>,
    pub(super) nix: Arc<NixCli>,
    pub(super) clock: Arc<dyn Clock>,
}

/// Makes it.
pub(super) fn agent(config: &Config, surroundings: Surroundings) -> Result<Host, RunError> {
    let closures = fetcher(config, &surroundings)?;
    let Surroundings { node, servers, systemd, nix, clock, .. } = surroundings;
    let daemon = DaemonId(KernelEntropy.id());
    let facts = facts::facts(config);
    let layout = layout(config, &facts)?;
    Ok(Host {
        hello: Hello { node, daemon, boot: facts::boot_id()?, facts },
        name: node_name(config.node.name.clone())?.to_string(),
        accounts: Arc::new(accounts(&layout)),
        named_accounts: config.host.accounts.clone(),
        layout,
        servers,
        watchdog: Arc::new(SystemdWatchdog::new(&systemd)),
        sleep_inhibitor: Arc::new(Logind::new(&systemd)),
        units: systemd,
        networks: Arc::new(IpNetworks::new(&config.host.ip_command)),
        devices: Arc::new(VfioDevices::default()),
        volumes: Arc::new(DiskVolumes::new(&config.host.state_dir)),
        gauge: facts::gauge(config),
        store: nix,
        closures,
        journal: Arc::new(Journalctl::new("journalctl")),
        probe: Arc::new(NetworkProbe),
        clock,
        offload: Offload::Threads,
    })
}

/// Where this machine has what belongs to vms.
fn layout(config: &Config, facts: &NodeFacts) -> std::io::Result<HostLayout> {
    Ok(HostLayout {
        state_dir: config.host.state_dir.display().to_string(),
        runtime_dir: config.host.runtime_dir.display().to_string(),
        bridge: config.host.bridge.clone(),
        lease_program: lease_program(config)?,
        epochs_dir: EPOCHS_DIR.to_owned(),
        shared: config.host.shared_paths(),
        sharing: facts.policy.sharing.clone(),
        virtiofsd: facts::virtiofsd(config).unwrap_or_default().display().to_string(),
        credentials_dir: config.host.credentials_dir.display().to_string(),
    })
}

/// The users of this machine. One that finds no accounts of vms still runs those whose specs name one.
fn accounts(layout: &HostLayout) -> UserRecords {
    let accounts = UserRecords::new(layout.vms_dir());
    if let Err(error) = accounts.check() {
        tracing::error!(error = chain(&error), "vms whose specs name no account cannot run here");
    }
    accounts
}

/// What executes every vm's program, if that may still start: it is installed beside this program.
fn lease_program(config: &Config) -> std::io::Result<String> {
    if let Some(program) = &config.host.lease_command {
        return Ok(program.display().to_string());
    }
    let beside = std::env::current_exe()?.with_file_name("blixard-lease");
    Ok(beside.display().to_string())
}

/// Where this node gets closures that others have.
fn fetcher(config: &Config, surroundings: &Surroundings) -> std::io::Result<Arc<Fetcher>> {
    let importer = importer::command(std::env::current_exe()?, &config.nix.store_command);
    let limits = config.transfer.fetch();
    let peers = Arc::new(ClosureAccess::new(surroundings.node, surroundings.mesh.clone(), limits));
    Ok(Arc::new(Fetcher::new(peers, importer, Arc::clone(&surroundings.clock), limits)))
}
