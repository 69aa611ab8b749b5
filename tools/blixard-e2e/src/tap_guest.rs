//! A replicated web service on the cluster network that needs no hypervisor, and a client that requests continuously.

use crate::host::Host;
use crate::runners::{self, Runner};

pub(crate) const SERVER: &str = "/usr/local/lib/tap-server.pl";
const CLIENT: &str = "/usr/local/lib/tap-client.pl";
const REQUEST_LOG: &str = "/run/requests";

/// The port on which every host publishes the service.
pub const PORT: u16 = 8080;

/// One version of the group `web`.
#[derive(Debug, Clone, Copy)]
pub struct Web<'a> {
    /// The word that identifies this version in its pages.
    pub version: &'a str,
    pub replicas: u32,
    /// How long a replica takes until it answers.
    pub boot_seconds: u32,
    /// The Nix attributes of `update`.
    pub update: &'a str,
}

impl Web<'_> {
    /// Writes the flake on the host, and returns its path.
    pub fn write(&self, host: &Host) -> anyhow::Result<&'static str> {
        let Self { version, replicas, boot_seconds, update } = self;
        write(
            host,
            &serving(version, *boot_seconds),
            &format!("replicas = {replicas}; update = {{ {update} }};"),
        )
    }
}

/// The key of the spec for starting a second instance first.
pub const SURGE: &str = r#"update.strategy = "surge";"#;

/// The script and the keys of a generation that serves pages, and exits before it counts as healthy.
pub const BROKEN: (&str, &str) = (
    "timeout 3 perl /usr/local/lib/tap-server.pl broken; echo this generation is broken; exit 1",
    "health.activeForMs = 20000; restart.burst = 1;",
);

/// The script of a VM that serves pages of this version.
pub fn serving(version: &str, boot_seconds: u32) -> String {
    format!("echo host name: $BLIXARD_IDENTITY; sleep {boot_seconds}; exec perl {SERVER} {version}")
}

/// The script of a VM whose version is the values of these secrets. It exits if the first is `bad`.
pub fn serving_secrets(names: &str, boot_seconds: u32) -> String {
    let read = format!("version=$(cd $BLIXARD_CREDENTIALS_DIR; cat {names})");
    format!("{read}; case $version in bad*) exit 1;; esac; {}", serving("$version", boot_seconds))
}

/// Writes a flake with the VM `web` and returns its path. `keys` override its spec.
pub fn write(host: &Host, script: &str, keys: &str) -> anyhow::Result<&'static str> {
    let defaults =
        [("health.activeForMs", "0"), ("health.checks", r#"[ { kind = "http"; port = 80; path = "/"; } ]"#)];
    let defaults = defaults
        .iter()
        .filter(|(key, _)| !keys.contains(key))
        .map(|(key, value)| format!("{key} = {value};"));
    let spec = format!(
        "{keys} {} identity = {{ }}; network = {{ }}; ports.http = {{ port = 80; publish = {PORT}; }};",
        defaults.collect::<Vec<_>>().join(" ")
    );
    runners::write(host, &[Runner { name: "web", build: "", script, spec: &spec }])
}

/// Copies the server and the client to a host.
pub fn install(host: &Host) -> anyhow::Result<()> {
    host.write(SERVER, include_str!("tap_guest/server.pl"), 0o644)?;
    host.write(CLIENT, include_str!("tap_guest/client.pl"), 0o644)
}

/// A client that requests pages through the published port of its own host.
#[derive(Debug)]
pub struct Client<'a>(&'a Host);

impl<'a> Client<'a> {
    /// Starts the client, and waits for the result of its first request.
    pub fn start(host: &'a Host) -> anyhow::Result<Self> {
        let command = format!("exec perl {CLIENT} {}:{PORT} > {REQUEST_LOG}", host.address());
        host.run_ok(&["rm", "-f", REQUEST_LOG])?;
        host.run_ok(&["systemd-run", "--quiet", "--collect", "--unit=tap-client", "sh", "-c", &command])?;
        host.await_success(&format!("test -s {REQUEST_LOG}"))?;
        Ok(Self(host))
    }

    /// Waits until the client has received a page of this version.
    pub fn await_version(&self, version: &str) -> anyhow::Result<()> {
        self.0.await_success(&format!("grep -q '^page {version} ' {REQUEST_LOG}")).map(drop)
    }

    /// Stops the client. Fails if it has exited by itself.
    pub fn stop(self) -> anyhow::Result<Requests> {
        let log = self.0.shell(&format!("systemctl stop tap-client; cat {REQUEST_LOG}"))?;
        let (pages, failures) = log.lines().map(str::to_owned).partition(|line| line.starts_with("page "));
        Ok(Requests { pages, failures })
    }
}

/// The results of a client's requests.
#[derive(Debug)]
pub struct Requests {
    /// Each is `page VERSION ADDRESS`.
    pub pages: Vec<String>,
    pub failures: Vec<String>,
}
