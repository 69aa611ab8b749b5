//! Assembles the programs of the ingress and of notifications.

use std::sync::Arc;

use blixard_core::network::haproxy::ProxySettings;
use blixard_core::ports::ingress::{AcmeClient, Proxy};
use blixard_core::ports::webhook::Webhook;
use blixard_launcher::Launcher;
use blixard_linux::systemd::{Journalctl, Systemd, UNIT_PATH};
use blixard_network::{Curl, HaProxy, Lego};

use super::nix::sandbox;
use crate::config::Config;

/// The proxy of an ingress host. On any other node, the one that an earlier configuration enabled is stopped.
pub(super) async fn proxy(config: &Config, systemd: &Arc<Systemd>) -> Option<Arc<dyn Proxy>> {
    if config.ingress.enable {
        let settings = ProxySettings {
            behind_proxy: config.ingress.behind_proxy,
            access_log: config.ingress.access_log,
        };
        return Some(Arc::new(HaProxy::new(
            systemd.clone(),
            UNIT_PATH,
            settings,
            Arc::new(Journalctl::new("journalctl")),
        )));
    }
    if let Err(reason) = HaProxy::remove(systemd.as_ref()).await {
        tracing::warn!(reason, "cannot stop the ingress");
    }
    None
}

pub(super) fn acme_client(config: &Config, systemd: &Systemd) -> Arc<dyn AcmeClient> {
    Arc::new(Lego(Launcher::new(Arc::new(sandbox(config, systemd, None)))))
}

pub(super) fn webhook(config: &Config, systemd: &Systemd) -> Arc<dyn Webhook> {
    Arc::new(Curl(Launcher::new(Arc::new(sandbox(config, systemd, None)))))
}
