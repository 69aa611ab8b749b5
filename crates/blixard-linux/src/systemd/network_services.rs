//! Implements [`NetworkServices`] with transient units.

use async_trait::async_trait;
use blixard_core::network::haproxy::{FILES_DIR, SOCKET_DIR};
use blixard_core::ports::host_network::{NetworkService, NetworkServices, ServiceKind};
use blixard_core::ports::units::{UnitError, UnitState};

use super::hardening::{Allowed, baseline, unprivileged};
use super::manager::Systemd;
use super::settings::{PATH, Setting};
use super::tap_unit::{ENV, NET_ADMIN};
use super::{start, stop, table_unit};

const ACTION: &str = "start";
/// The variable in which a service records its description.
const ENV_DESCRIPTION: &str = "BLIXARD_SERVICE";
const MEMORY_MAX: u64 = 256 << 20;
const NET_BIND_SERVICE: u64 = 1 << 10;
/// The proxy accepts half as many connections.
const PROXY_FILES_MAX: u64 = 65_536;

#[async_trait]
impl NetworkServices for Systemd {
    async fn ensure(&self, service: NetworkService) -> Result<(), UnitError> {
        let (link, name) = (self.bus().link()?, service.name);
        if let Some(unit) = link.unit(name).await.map_err(|error| error.during(ACTION, name))? {
            let recorded = link.service_property::<Vec<String>>(name, "Environment").await;
            let is_current =
                recorded.map_err(|error| error.during(ACTION, name))?.contains(&marker(&service));
            if is_current && !matches!(unit.state(), UnitState::Ended { .. }) {
                return Ok(());
            }
            stop::stop(&link, name).await?;
        }
        let result = start::run_job(&link, name, &settings(&service), &[]).await;
        match result.map_err(|error| error.during(ACTION, name))? {
            result if result == start::DONE => Ok(()),
            result => Err(UnitError::Job { action: ACTION, unit: name.to_owned(), result }),
        }
    }

    async fn remove(&self, name: &'static str) -> Result<(), UnitError> {
        stop::stop(&self.bus().link()?, name).await
    }
}

fn marker(service: &NetworkService) -> String {
    format!("{ENV_DESCRIPTION}={}", service.description)
}

fn hardening(kind: &ServiceKind) -> Vec<Setting> {
    let capabilities = match kind {
        ServiceKind::Settings => return baseline(&["ProtectKernelTunables"]),
        // `ProtectClock` implies a list of allowed devices, which lacks /dev/net/tun.
        ServiceKind::Tunnel => return baseline(&["ProtectClock"]),
        ServiceKind::Table(_) => return baseline(&[]),
        ServiceKind::Unprivileged => 0,
        ServiceKind::Proxy { .. } => NET_BIND_SERVICE,
    };
    baseline(&[]).into_iter().chain(unprivileged(Allowed { capabilities, ..Allowed::default() })).collect()
}

fn settings(service: &NetworkService) -> Vec<Setting> {
    let argv: Vec<String> = std::iter::once(ENV.to_owned()).chain(service.argv.iter().cloned()).collect();
    let mut all: Vec<Setting> = vec![
        ("Description", service.description.clone().into()),
        ("SyslogIdentifier", service.name.into()),
        ("ExecStartEx", vec![(ENV, argv, vec!["no-env-expand"])].into()),
        ("Environment", vec![format!("PATH={PATH}"), marker(service)].into()),
        ("CollectMode", "inactive-or-failed".into()),
    ];
    all.extend(hardening(&service.kind));
    let restart: [Setting; 2] = [("Restart", "always".into()), ("Type", "exec".into())];
    match &service.kind {
        ServiceKind::Unprivileged => all.extend(restart.into_iter().chain([
            ("DynamicUser", true.into()),
            ("PrivateDevices", true.into()),
            ("MemoryMax", MEMORY_MAX.into()),
            ("RestrictAddressFamilies", (true, vec!["AF_INET", "AF_INET6", "AF_UNIX"]).into()),
        ])),
        ServiceKind::Proxy { files } => all.extend(restart.into_iter().chain([
            ("DynamicUser", true.into()),
            ("BindReadOnlyPaths", vec![(*files, FILES_DIR, false, 0_u64)].into()),
            ("RuntimeDirectory", vec![SOCKET_DIR.trim_start_matches("/run/")].into()),
            ("RuntimeDirectoryMode", 0o700_u32.into()),
            ("InaccessiblePaths", vec!["-/run/dbus", "-/nix/var/nix/daemon-socket"].into()),
            ("LimitNOFILE", PROXY_FILES_MAX.into()),
            ("LimitNOFILESoft", PROXY_FILES_MAX.into()),
            ("LimitCORE", 0_u64.into()),
            // Without the daemon, nothing would start the unit again after it has reached the limit.
            ("StartLimitIntervalUSec", 0_u64.into()),
            ("RestartSteps", 8_u32.into()),
            ("RestartMaxDelayUSec", 5_000_000_u64.into()),
            ("PrivateDevices", true.into()),
            ("RestrictAddressFamilies", (true, vec!["AF_INET", "AF_INET6", "AF_UNIX"]).into()),
        ])),
        ServiceKind::Tunnel => all.extend(restart.into_iter().chain([
            ("CapabilityBoundingSet", NET_ADMIN.into()),
            // Other WireGuard links keep their control sockets in the same directory.
            ("RuntimeDirectory", vec!["wireguard"].into()),
            ("RuntimeDirectoryPreserve", "yes".into()),
        ])),
        ServiceKind::Table(name) => all.extend(table_unit::lifecycle(name)),
        ServiceKind::Settings => {
            all.extend([("Type", "oneshot".into()), ("CapabilityBoundingSet", NET_ADMIN.into())]);
        }
    }
    all
}
