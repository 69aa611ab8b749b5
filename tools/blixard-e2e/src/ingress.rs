//! A cluster of three ingress hosts, and a fourth machine with a certificate authority (pebble) and the clients.
//!
//! Its guests are programs with the kernel's TCP stack in their VM's namespace, so they need no boot.

use std::fmt::Write as _;

use crate::host::{Binaries, Host};
use crate::runners::{self, Runner};
use crate::{Workspace, conda};

const GUEST: &str = "/usr/local/lib/guest.pl";
/// The roots of pebble, and the self-signed certificates, on the outside machine.
pub const ROOTS: &str = "/root/roots.pem";
const REQUEST_LOG: &str = "/run/requests";

/// Prepares a host for [`Guest`].
pub fn install_guest(host: &Host) -> anyhow::Result<()> {
    host.write(GUEST, include_str!("ingress/guest.pl"), 0o644)?;
    host.write("/usr/local/lib/adopt.sh", include_str!("ingress/adopt.sh"), 0o755)?;
    let hook = "[Service]\nExecStartPost=+/usr/local/lib/adopt.sh %N\n";
    host.write("/etc/systemd/system/blixard-vm-.service.d/adopt.conf", hook, 0o644)?;
    host.shell("systemctl daemon-reload").map(drop)
}

/// Moves a host's ingress behind Caddy on port 80, with the manual's rule.
pub fn put_behind_caddy(workspace: &Workspace, host: &Host) -> anyhow::Result<()> {
    host.copy_in(&conda::program(workspace, "caddy", ">=2.8")?, "/usr/local/bin/caddy", 0o755)?;
    host.copy_in(&workspace.root().join("docs/manual/routes.md"), "/root/routes.md", 0o644)?;
    host.shell(r#"sed -i '/^.ingress/a behind_proxy = "127.0.0.1:8480"' /etc/blixard/blixardd.toml; systemctl restart blixardd"#)?;
    host.await_success("curl -sS 127.0.0.1:8480 && ! curl -s 127.0.0.1")?;
    host.shell(
        r"{ echo :80; sed -n '/^```text caddy/{n;p}' /root/routes.md; } >/root/Caddyfile
          systemd-run -q --unit caddy -E HOME=/root caddy run --config /root/Caddyfile",
    )?;
    host.await_success("curl -sS 127.0.0.1").map(drop)
}

/// A VM that serves its port `http`.
#[derive(Debug, Clone)]
pub struct Guest {
    pub name: &'static str,
    /// The word that identifies this version in its pages.
    pub version: String,
    /// The Nix attributes of `ports.http`, besides its number.
    pub port: String,
    /// The Nix attributes of `network`.
    pub network: String,
    /// Other Nix attributes of the spec.
    pub spec: String,
}

impl Guest {
    pub fn new(name: &'static str, port: &str) -> Self {
        Self {
            name,
            version: "one".to_owned(),
            port: port.to_owned(),
            network: String::new(),
            spec: String::new(),
        }
    }

    /// Keeps the VM on these hosts.
    #[must_use]
    pub fn on(self, hosts: &[&Host]) -> Self {
        let names: Vec<_> = hosts.iter().map(|host| format!("{:?}", host.name())).collect();
        let rule =
            format!(r#"{{ label = "blixard/node"; operator = "in"; values = [ {} ]; }}"#, names.join(" "));
        self.with(&format!("placement.constraints = [ {rule} ];"))
    }

    #[must_use]
    pub fn with(self, spec: &str) -> Self {
        Self { spec: self.spec.clone() + spec, ..self }
    }
}

/// Writes a flake with these guests, and returns the command that deploys it.
pub fn deploy_command(caller: &Host, guests: &[&Guest]) -> anyhow::Result<String> {
    let texts = guests.iter().map(|Guest { version, port, network, spec, .. }| {
        // The check fails unless the host sends the port's domain.
        let path = if port.contains("domains") { "/healthz" } else { "/" };
        let health = format!(r#"{{ activeForMs = 0; checks = [ {{ kind = "http"; port = 8000; path = "{path}"; }} ]; }}"#);
        let common = "identity = { }; resources = { vcpus = 1; memoryMib = 128; };";
        let spec = format!("{common} health = {health}; network = {{ {network} }}; ports.http = {{ port = 8000; {port} }}; {spec}");
        (format!("exec perl {GUEST} {version}"), spec)
    });
    let texts: Vec<_> = texts.collect();
    let runners = guests
        .iter()
        .zip(&texts)
        .map(|(guest, (script, spec))| Runner::new(guest.name, script).with_spec(spec));
    Ok(format!("blixard deploy --take-over {} 2>&1", runners::write(caller, &runners.collect::<Vec<_>>())?))
}

/// Returns what the command has printed.
pub fn deploy(caller: &Host, guests: &[&Guest]) -> anyhow::Result<String> {
    caller.shell(&deploy_command(caller, guests)?)
}

/// Applies a policy with these Nix attributes.
pub fn apply(caller: &Host, policy: &str) -> anyhow::Result<String> {
    caller.write(
        "/root/policy/flake.nix",
        format!("{{ outputs = _: {{ blixard.cluster = {{ {policy} }}; }}; }}"),
        0o644,
    )?;
    caller.shell("blixard cluster apply /root/policy 2>&1")
}

#[derive(Debug, Clone, Copy)]
pub struct Site<'a> {
    pub nodes: [&'a Host; 3],
    pub outside: &'a Host,
}

impl<'a> Site<'a> {
    /// Every node has all roles, and serves its metrics on loopback.
    pub fn install(hosts: &'a [Host], binaries: &Binaries) -> anyhow::Result<Self> {
        let [first, second, third, outside] = hosts else { anyhow::bail!("expected four hosts") };
        for node in [first, second, third] {
            let (name, address) = (node.name(), node.address());
            let mut config = format!(
                "[node]\nname = \"{name}\"\n[ingress]\nenable = true\n[metrics]\nlisten = \"127.0.0.1:9440\"\n\
                 [cluster]\nlisten = \"{address}:7440\"\n"
            );
            install_guest(node)?;
            if name == first.name() {
                node.install_blixard_with(binaries, &config)?;
                node.shell("blixard cluster init")?;
                continue;
            }
            node.write(
                "/etc/blixard/join",
                first.shell("blixard cluster token create --role server --role host --role builder")?,
                0o600,
            )?;
            writeln!(config, "join_file = \"/etc/blixard/join\"")?;
            node.install_blixard_with(binaries, &config)?;
        }
        first.await_success("[ $(blixard node list | grep -cw ready) = 3 ]")?;
        Ok(Self { nodes: [first, second, third], outside })
    }

    /// Starts a name server that gives every name the address `target`, and returns the attributes of `ingress.acme`.
    pub fn start_authority(self, target: &str) -> anyhow::Result<String> {
        let address = self.outside.address();
        let certificate = self.outside.shell(&format!(
            "cd /root; openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pebble -addext subjectAltName=IP:{address} \
               -keyout pebble.key -out pebble.crt 2>/dev/null
             systemd-run -q pebble-challtestsrv -http01 '' -https01 '' -tlsalpn01 '' -doh '' -defaultIPv6 '' -defaultIPv4 {target}
             cat pebble.crt"
        ))?;
        self.start_pebble(90 * 86_400)?;
        Ok(format!(
            r#"email = "ops@example.test"; acceptTerms = true; server = "https://{address}:14000/dir"; caCertificate = ''{certificate}'';"#
        ))
    }

    /// Each start has a new root, and no accounts.
    pub fn start_pebble(self, validity_seconds: u32) -> anyhow::Result<()> {
        let address = self.outside.address();
        let config = serde_json::json!({ "pebble": {
            "listenAddress": format!("{address}:14000"), "managementListenAddress": format!("{address}:15000"),
            "certificate": "/root/pebble.crt", "privateKey": "/root/pebble.key", "httpPort": 80,
            "certificateValidityPeriod": validity_seconds, "profiles": { "default": { "validityPeriod": validity_seconds } },
        } });
        self.outside.write("/root/pebble.json", config.to_string(), 0o644)?;
        self.outside.shell(
            "systemd-run -q --collect --unit pebble -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_WFE_NONCEREJECT=0 -E PEBBLE_AUTHZREUSE=0 \
             pebble -config /root/pebble.json -dnsserver 127.0.0.1:8053",
        )?;
        self.outside
            .await_success(&format!(
                "curl -fsS --cacert /root/pebble.crt https://{address}:15000/roots/0 >> {ROOTS}"
            ))
            .map(drop)
    }

    /// Creates and trusts a certificate. Returns it with its key.
    pub fn self_signed(self, name: &str, key: &str) -> anyhow::Result<String> {
        self.outside.shell(&format!(
            "openssl req -x509 -newkey {key} -nodes -subj /CN=test -addext 'subjectAltName=DNS:{name}' -keyout /root/key \
             -out /root/crt 2>/dev/null; cat /root/crt >> {ROOTS}; cat /root/crt /root/key"
        ))
    }
}

/// A curl command that reaches every name at this address, and verifies certificates.
pub fn curl(address: &str) -> String {
    format!("curl -sS --max-time 30 --cacert {ROOTS} --connect-to '::{address}:'")
}

/// Four clients that keep sending requests, ten on each connection, for at most ten minutes.
#[derive(Debug)]
pub struct Client<'a>(&'a Host);

impl<'a> Client<'a> {
    /// `command` is a curl command without its URL.
    pub fn start(host: &'a Host, command: &str, url: &str) -> anyhow::Result<Self> {
        let script = format!(
            "rm -f /run/stop; for _ in 1 2 3 4; do while [ ! -e /run/stop ] && [ $SECONDS -lt 600 ]; do \
             {command} -s --rate 25/s -o /dev/null -w '%{{http_code}} %{{errormsg}}\\n' '{url}/?[1-10]'; done >> {REQUEST_LOG} & done; wait"
        );
        host.write("/run/client.sh", script, 0o644)?;
        host.shell(&format!(
            "rm -f {REQUEST_LOG}; systemd-run -q --collect --unit client bash /run/client.sh"
        ))?;
        host.await_success(&format!("test -s {REQUEST_LOG}"))?;
        Ok(Self(host))
    }

    /// Lets the last requests finish. Returns the number of all requests, and the failed ones.
    pub fn stop(self) -> anyhow::Result<(usize, Vec<String>)> {
        self.0.await_success("touch /run/stop; ! systemctl -q is-active client")?;
        let log = self.0.shell(&format!("cat {REQUEST_LOG}"))?;
        Ok((
            log.lines().count(),
            log.lines().filter(|line| line.trim() != "200").map(str::to_owned).collect(),
        ))
    }
}
