//! Implements [`Proxy`] with HAProxy in a transient unit.
//!
//! The running proxy reports the fingerprint of its configuration, so a daemon that restarts reloads nothing.

mod files;
mod socket;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::model::{PROXY_PORTS, ProxyReport, cut_reason};
use blixard_core::network::haproxy::{
    CONFIG_FILE, FILES_DIR, ProxyConfig, ProxyHost, ProxySettings, SOCKET_DIR, UNIT, certificate_file,
};
use blixard_core::network::map::NetworkMap;
use blixard_core::ports::host_network::{NetworkService, NetworkServices, ServiceKind};
use blixard_core::ports::ingress::{AccessLog, Bundle, Proxy, Responses};
use blixard_launcher::find;
use blixard_model::{Domain, Sha256Hash, chain};
use tokio::sync::Mutex;
use tokio::time::Instant;

use self::socket::Worker;

/// A replaced worker accepts one more request on an idle connection, which can open a WebSocket.
const LAST_REQUEST_WITHIN: Duration = Duration::from_secs(30);
const NOT_INSTALLED: &str = "HAProxy is not installed: install the package haproxy, in version 2.8 or newer";
const NOT_LOADED: &str = "HAProxy has not loaded its new configuration; see `journalctl -u blixard-ingress`";
const NOT_RUNNING: &str = "HAProxy does not start: stop any other program that listens on its ports, and see \
                           `journalctl -u blixard-ingress`";

pub struct HaProxy {
    services: Arc<dyn NetworkServices>,
    /// The `PATH` of the unit.
    path: &'static str,
    settings: ProxySettings,
    log: Arc<dyn AccessLog>,
    applied: Mutex<Applied>,
}

#[derive(Default)]
struct Applied {
    /// See [`ProxyHost::program`].
    program: String,
    /// The ID of each stored certificate. `None` until the directory has been read.
    held: Option<BTreeMap<Domain, Sha256Hash>>,
    /// The certificates that HAProxy has refused, with its reason.
    refused: BTreeMap<Domain, (Sha256Hash, String)>,
    /// The process that has this health of its servers.
    health: Option<(u32, BTreeMap<String, bool>)>,
    /// The configuration that was loaded last.
    loaded: Option<ProxyConfig>,
    /// When each backend got a guard that the replaced workers lack.
    guarded_at: BTreeMap<String, Instant>,
}

impl HaProxy {
    pub fn new(
        services: Arc<dyn NetworkServices>,
        path: &'static str,
        settings: ProxySettings,
        log: Arc<dyn AccessLog>,
    ) -> Self {
        Self { services, path, settings, log, applied: Mutex::default() }
    }

    /// Stops the proxy and deletes its keys, if an earlier daemon has started it.
    pub async fn remove(services: &dyn NetworkServices) -> Result<(), String> {
        if Path::new(files::DIR).exists() {
            services.remove(UNIT).await.map_err(|error| chain(&error))?;
            files::remove_all()?;
        }
        Ok(())
    }

    async fn serve(&self, applied: &mut Applied, map: &NetworkMap) -> Result<ProxyConfig, String> {
        let mut config = applied.config(map, self.settings);
        if !files::has_config() {
            // A start without certificates cannot fail because of one.
            let bare = ProxyConfig::of(map, host(&applied.program, &BTreeMap::new(), self.settings));
            files::write(&bare)?;
        }
        let mut worker = self.start().await?;
        while worker.fingerprint != config.fingerprint {
            let before = files::write(&config)?;
            let Err(reason) = socket::reload().await else {
                worker = socket::await_worker().await.ok_or(NOT_RUNNING)?;
                if worker.fingerprint != config.fingerprint {
                    return Err(NOT_LOADED.to_owned());
                }
                break;
            };
            // The unit would not start again with these files.
            files::restore(&before)?;
            applied.refuse_certificate(&reason)?;
            config = applied.config(map, self.settings);
        }
        applied.enforce_guards(&config).await?;
        let known = applied.health.take().filter(|(pid, _)| *pid == worker.pid).map(|(_, servers)| servers);
        if known.as_ref() != Some(&config.servers) {
            let differs = |(server, state): &(&String, &bool)| {
                known.as_ref().and_then(|known| known.get(*server)) != Some(state)
            };
            socket::set_health(config.servers.iter().filter(differs)).await?;
            files::write(&config)?;
            let used = map.certificates();
            applied.held().retain(|name, _| used.contains_key(name));
            files::remove_unused(&config, applied.held());
        }
        applied.health = Some((worker.pid, config.servers.clone()));
        Ok(config)
    }

    async fn start(&self) -> Result<Worker, String> {
        if let Some(worker) = socket::worker().await {
            return Ok(worker);
        }
        let command = format!("haproxy -W -f {FILES_DIR}/{CONFIG_FILE} -S {SOCKET_DIR}/master.sock,mode,600");
        let service = NetworkService {
            name: UNIT,
            description: "Blixard ingress".to_owned(),
            argv: command.split(' ').map(str::to_owned).collect(),
            kind: ServiceKind::Proxy { files: files::DIR },
        };
        self.services.ensure(service).await.map_err(|error| chain(&error))?;
        if let Some(worker) = socket::await_worker().await {
            return Ok(worker);
        }
        // The stored configuration may be the cause.
        files::remove_config();
        Err(NOT_RUNNING.to_owned())
    }

    async fn apply_all(
        &self,
        map: &NetworkMap,
        received: BTreeMap<Domain, Bundle>,
    ) -> Result<ProxyReport, String> {
        let mut applied = self.applied.lock().await;

        if map.active_range().is_none() {
            Self::remove(self.services.as_ref()).await?;
            *applied = Applied::default();
        }
        applied.program = installed_program(self.path).ok_or(NOT_INSTALLED)?;
        if map.active_range().is_none() {
            return Ok(ProxyReport::default());
        }
        for (name, (id, pem)) in received {
            files::store_certificate(&name, id, &pem)?;
            applied.refused.remove(&name);
            applied.held().insert(name, id);
        }
        let ports = self.serve(&mut applied, map).await?.ports;
        let taken = PROXY_PORTS.into_iter().find(|port| !ports.contains(port) && self.settings.behind_proxy.is_none()).map(|port| {
            format!("a VM publishes port {port}/tcp, so the ingress cannot use it: replace the VM's `publish` with `domains`")
        });
        let used = map.certificates();
        applied.refused.retain(|name, _| used.contains_key(name));
        let refused = applied.refused.values().next().map(|(_, reason)| reason.clone());
        Ok(ProxyReport { ports, problem: taken.or(refused) })
    }
}

/// An update changes the path on NixOS, and the time elsewhere.
fn installed_program(path: &str) -> Option<String> {
    let file = std::fs::canonicalize(find(path, "haproxy")?).ok()?;
    Some(format!("{} {}", file.display(), file.metadata().ok()?.mtime()))
}

fn host<'a>(
    program: &'a str,
    certificates: &'a BTreeMap<Domain, Sha256Hash>,
    settings: ProxySettings,
) -> ProxyHost<'a> {
    ProxyHost { program, certificates, settings, has_ipv6: Path::new("/proc/net/if_inet6").exists() }
}

impl Applied {
    /// Ends the connections that have not passed a new guard.
    async fn enforce_guards(&mut self, config: &ProxyConfig) -> Result<(), String> {
        let now = Instant::now();
        if let Some(earlier) = self.loaded.replace(config.clone()) {
            self.guarded_at.extend(config.newly_guarded(&earlier).map(|backend| (backend.to_owned(), now)));
        }
        if !self.guarded_at.is_empty() {
            socket::end_earlier_connections(|backend| self.guarded_at.contains_key(backend)).await?;
        }
        self.guarded_at.retain(|_, at| now.duration_since(*at) < LAST_REQUEST_WITHIN);
        Ok(())
    }

    fn held(&mut self) -> &mut BTreeMap<Domain, Sha256Hash> {
        self.held.get_or_insert_with(files::certificates)
    }

    fn config(&mut self, map: &NetworkMap, settings: ProxySettings) -> ProxyConfig {
        ProxyConfig::of(map, host(&self.program.clone(), self.held(), settings))
    }

    /// Drops the certificate that a failed reload names, so that it affects only its own domains.
    fn refuse_certificate(&mut self, log: &str) -> Result<(), String> {
        let name = self.held().keys().find(|name| log.contains(&certificate_file(name))).cloned();
        let Some((name, id)) = name.and_then(|name| self.held().remove_entry(&name)) else {
            return Err(format!("HAProxy refuses its configuration: {log}"));
        };
        tracing::warn!(%name, log, "HAProxy refuses a certificate");
        let reason = format!(
            "HAProxy refuses the certificate for {name}: replace it; `journalctl -u blixardd` has the cause"
        );
        files::remove_certificate(&name);
        self.refused.insert(name, (id, reason));
        Ok(())
    }
}

#[async_trait]
impl Proxy for HaProxy {
    async fn lacks(&self, map: &NetworkMap) -> Vec<Domain> {
        let mut applied = self.applied.lock().await;
        let mut wanted = map.certificates();
        wanted.retain(|name, id| applied.held().get(name) != Some(id));
        wanted.retain(|name, id| applied.refused.get(name).is_none_or(|(refused, _)| refused != id));
        let can_serve = || self.settings.behind_proxy.is_none() && find(self.path, "haproxy").is_some();
        if !wanted.is_empty() && can_serve() { wanted.into_keys().collect() } else { Vec::new() }
    }

    async fn apply(&self, map: &NetworkMap, received: BTreeMap<Domain, Bundle>) -> ProxyReport {
        self.apply_all(map, received).await.unwrap_or_else(|problem| ProxyReport {
            problem: Some(cut_reason(&problem).to_owned()),
            ..ProxyReport::default()
        })
    }

    fn access_log(&self) -> Option<&dyn AccessLog> {
        self.settings.access_log.then_some(self.log.as_ref())
    }

    async fn responses(&self) -> Option<Vec<Responses>> {
        socket::responses().await
    }
}
