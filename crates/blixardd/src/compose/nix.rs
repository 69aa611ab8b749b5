//! Creates the component through which this node runs Nix.

use std::path::Path;
use std::sync::Arc;

use blixard_core::ports::sandbox::Sandbox;
use blixard_linux::systemd::{SandboxOptions, Systemd, SystemdSandbox};
use blixard_nix::{CacheOptions, NixCli, NixCliOptions};

use crate::config::Config;

pub(super) fn nix(config: &Config, systemd: &Systemd) -> Arc<NixCli> {
    blixard_launcher::remove_left_secrets();
    let sandbox: Arc<dyn Sandbox> = Arc::new(sandbox(config, systemd, config.evaluation.user.clone()));
    let nix = NixCli::new(options(config), &sandbox);
    nix.sweep_uploads();
    Arc::new(nix)
}

fn options(config: &Config) -> NixCliOptions {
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
pub(super) fn sandbox(config: &Config, systemd: &Systemd, user: Option<String>) -> SystemdSandbox {
    let socket_dir = config.api.socket.parent().map(ToOwned::to_owned);
    let mut hidden =
        vec![config.storage.data_dir.clone(), config.host.state_dir.clone(), config.host.runtime_dir.clone()];
    hidden.push(config.host.credentials_dir.clone());
    // If the daemon's API socket is directly in /run, hide only the socket instead of its whole directory.
    hidden.push(socket_dir.filter(|dir| dir != Path::new("/run")).unwrap_or(config.api.socket.clone()));
    SystemdSandbox::new(systemd, SandboxOptions { user, hidden })
}
