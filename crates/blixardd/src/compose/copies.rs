//! Assembles the components for snapshots, backups and moves.

use std::sync::Arc;

use blixard_host::{MoveLinks, Mover, Operations};
use blixard_launcher::Launcher;
use blixard_linux::qmp::{Qmp, QmpMirrors};
use blixard_linux::systemd::{Systemd, SystemdSandbox, UserRecords};
use blixard_linux::tap::IpNetworks;
use blixard_linux::vmm_api::ApiPauses;
use blixard_model::chain;
use blixard_storage::{Ceph, DiskCopies, DiskVolumes, ListedPaths, Programs, Restic};

use super::nix::sandbox;
use crate::config::{Config, directories};

/// In memory, beside the secrets of VMs.
const SECRETS_DIR: &str = "/run/blixard/repositories";

fn programs(sandbox: Arc<SystemdSandbox>) -> Programs {
    Programs(Launcher::new(sandbox))
}

fn own_program() -> String {
    std::env::current_exe().unwrap_or_default().display().to_string()
}

/// restic has a fixed account, because the files of a repository in a directory outlive its units.
pub(super) fn restic(config: &Config, systemd: &Systemd) -> Restic {
    if let Err(error) = UserRecords::new(&config.host.state_dir).add_backup_account() {
        tracing::warn!(error = chain(&error), "this node cannot make backups");
    }
    let sandbox = Arc::new(sandbox(config, systemd, Some(UserRecords::BACKUP_USER.to_owned())));
    Restic::new(programs(sandbox), &config.host.state_dir, SECRETS_DIR.into())
        .with_own_host_name(vec![own_program(), "with-host-name".to_owned()])
}

pub(super) fn volumes(config: &Config, systemd: &Systemd) -> DiskVolumes {
    let host = &config.host;
    let shares = host
        .shared_directories
        .iter()
        .filter(|(_, directory)| directory.writable)
        .map(|(path, _)| path.clone());
    let listed = ListedPaths {
        images: host.image_directories.clone(),
        written: shares.chain(host.shared_paths().into_values()).collect(),
    };
    DiskVolumes::new(&host.state_dir).with_places(
        programs(Arc::new(sandbox(config, systemd, None))),
        own_program(),
        listed,
    )
}

pub(super) fn ceph(config: &Config, systemd: &Systemd) -> Option<Arc<Ceph>> {
    let (access, sandbox) = (config.host.ceph.clone()?, Arc::new(sandbox(config, systemd, None)));
    Some(Arc::new(Ceph::new(access, programs(sandbox.clone()), sandbox, &config.host.state_dir)))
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
    let pauses = Arc::new(ApiPauses::new(sandbox.clone()));
    let copies = Arc::new(
        DiskCopies::new(volumes.clone(), mirrors, Arc::new(Qmp::default()), programs(sandbox), restic)
            .with_pauses(pauses)
            .with_ceph(ceph),
    );
    let shared = config.host.shared_directories.clone();
    let portable = move || {
        directories::portable(&shared, &std::fs::read_to_string("/proc/self/mounts").unwrap_or_default())
    };
    Operations::new(copies.clone())
        .with_files(copies.clone())
        .with_moves(Mover { moves: copies, links })
        .with_places(Arc::new(volumes))
        .with_networks(Arc::new(IpNetworks::new(&config.host.ip_command)))
        .with_portable(Arc::new(portable))
}
