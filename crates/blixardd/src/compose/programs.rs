//! Assembles the components that run other programs in sandboxes: Nix, the copies of volumes, and the ingress.

use std::path::Path;
use std::sync::Arc;

use blixard_core::network::haproxy::ProxySettings;
use blixard_core::ports::ingress::Proxy;
use blixard_core::ports::sandbox::Sandbox;
use blixard_host::{MoveLinks, Mover, Operations};
use blixard_launcher::Launcher;
use blixard_linux::qmp::{Qmp, QmpMirrors};
use blixard_linux::systemd::{Journalctl, SandboxOptions, Systemd, SystemdSandbox, UNIT_PATH, UserRecords};
use blixard_linux::tap::IpNetworks;
use blixard_linux::vmm_api::ApiPauses;
use blixard_model::chain;
use blixard_network::HaProxy;
use blixard_nix::{CacheOptions, NixCli, NixCliOptions};
use blixard_storage::{Ceph, DiskCopies, DiskVolumes, ListedPaths, MountTable, Programs, Restic};

use crate::config::{Config, directories};

pub(super) fn nix(config: &Config, systemd: &Systemd) -> Arc<NixCli> {
    blixard_launcher::remove_left_secrets();
    let sandbox: Arc<dyn Sandbox> = Arc::new(sandbox(config, systemd, config.evaluation.user.clone()));
    let nix = NixCli::new(nix_options(config), &sandbox);
    nix.sweep_uploads();
    Arc::new(nix)
}

fn nix_options(config: &Config) -> NixCliOptions {
    NixCliOptions {
        nix: config.nix.command.clone(),
        nix_store: config.nix.store_command.clone(),
        roots: config.nix.gc_roots.clone(),
        uploads: config.storage.data_dir.join("uploads"),
        released: Some(config.storage.data_dir.join("released")),
        fetch_conf: config.sources.nix_conf_file.clone(),
        cache: (config.evaluation.cache_max_mib > 0).then(|| CacheOptions {
            dir: config.storage.data_dir.join("evaluations"),
            bytes_max: config.evaluation.cache_max_mib << 20,
        }),
        sources: config.sources.limits(),
        evaluation: config.evaluation.limits(),
        builds: config.builder.limits(),
    }
}

/// Creates a sandbox that hides all directories of the daemon and the VMs. Without `user`, each unit has its own.
fn sandbox(config: &Config, systemd: &Systemd, user: Option<String>) -> SystemdSandbox {
    let socket_dir = config.api.socket.parent().map(ToOwned::to_owned);
    let mut hidden =
        vec![config.storage.data_dir.clone(), config.host.state_dir.clone(), config.host.runtime_dir.clone()];
    hidden.push(config.host.credentials_dir.clone());
    // If the daemon's API socket is directly in /run, hide only the socket instead of its whole directory.
    hidden.push(socket_dir.filter(|dir| dir != Path::new("/run")).unwrap_or(config.api.socket.clone()));
    SystemdSandbox::new(systemd, SandboxOptions { user, hidden })
}

/// In memory, beside the secrets of VMs.
const SECRETS_DIR: &str = "/run/blixard/repositories";

fn own_program() -> String {
    std::env::current_exe().unwrap_or_default().display().to_string()
}

/// restic has a fixed account, because the files of a repository in a directory outlive its units.
pub(super) fn restic(config: &Config, systemd: &Systemd) -> Restic {
    if let Err(error) = UserRecords::new(&config.host.state_dir).add_backup_account() {
        tracing::warn!(error = chain(&error), "this node cannot make backups");
    }
    let sandbox = Arc::new(sandbox(config, systemd, Some(UserRecords::BACKUP_USER.to_owned())));
    Restic::new(Programs(Launcher::new(sandbox)), &config.host.state_dir, SECRETS_DIR.into())
        .with_own_host_name(vec![own_program(), "with-host-name".to_owned()])
}

pub(super) fn volumes(config: &Config, systemd: &Systemd) -> DiskVolumes {
    let host = &config.host;
    let writable = host.shared_directories.iter().filter(|(_, directory)| directory.writable);
    let written = writable.map(|(path, _)| path.clone()).chain(host.shared_paths().into_values()).collect();
    let listed = ListedPaths { images: host.image_directories.clone(), written };
    DiskVolumes::new(&host.state_dir).with_places(Programs(launcher(config, systemd)), own_program(), listed)
}

pub(super) fn ceph(config: &Config, systemd: &Systemd) -> Option<Arc<Ceph>> {
    let (access, sandbox) = (config.host.ceph.clone()?, Arc::new(sandbox(config, systemd, None)));
    Some(Arc::new(Ceph::new(access, Programs(launcher(config, systemd)), sandbox, &config.host.state_dir)))
}

pub(super) fn operations(
    config: &Config,
    systemd: &Systemd,
    volumes: DiskVolumes,
    restic: Restic,
    links: MoveLinks,
    ceph: Option<Arc<Ceph>>,
) -> Operations {
    let sandbox = Arc::new(sandbox(config, systemd, None));
    let mirrors = Arc::new(QmpMirrors::new(Qmp::default(), sandbox.clone()));
    let programs = Programs(Launcher::new(sandbox.clone()));
    let copies = DiskCopies::new(volumes.clone(), mirrors, Arc::new(Qmp::default()), programs, restic);
    let copies = Arc::new(copies.with_pauses(Arc::new(ApiPauses::new(sandbox))).with_ceph(ceph));
    let shared = config.host.shared_directories.clone();
    let portable = move || directories::portable(&shared, &MountTable::read().unwrap_or_default());
    Operations::new(copies.clone())
        .with_files(copies.clone())
        .with_moves(Mover { moves: copies, links })
        .with_places(Arc::new(volumes))
        .with_networks(Arc::new(IpNetworks::new(&config.host.ip_command)))
        .with_portable(Arc::new(portable))
}

/// The proxy of an ingress host. On any other node, the one that an earlier configuration enabled is stopped.
pub(super) async fn proxy(config: &Config, systemd: &Arc<Systemd>) -> Option<Arc<dyn Proxy>> {
    if config.ingress.enable {
        let ingress = &config.ingress;
        let settings = ProxySettings { behind_proxy: ingress.behind_proxy, access_log: ingress.access_log };
        let log = Arc::new(Journalctl::new("journalctl"));
        return Some(Arc::new(HaProxy::new(systemd.clone(), UNIT_PATH, settings, log)));
    }
    if let Err(reason) = HaProxy::remove(systemd.as_ref()).await {
        tracing::warn!(reason, "cannot stop the ingress");
    }
    None
}

/// Runs each program as a user of its own.
pub(super) fn launcher(config: &Config, systemd: &Systemd) -> Launcher {
    Launcher::new(Arc::new(sandbox(config, systemd, None)))
}
