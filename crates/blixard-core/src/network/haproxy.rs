//! The configuration of HAProxy on an ingress host.
//!
//! Its text has only validated texts, addresses, hashes and base64. A change of health alters [`ProxyConfig::servers`] and the
//! word `disabled`, but not the fingerprint, so it needs no reload.

mod backends;
mod frontends;
pub mod log;
mod scope;
mod traversal;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;

use blixard_model::definition::Protocol;
use blixard_model::{Domain, Sha256Hash, Subnet, VmId};
use data_encoding::HEXLOWER;

use self::backends::Backends;
use self::frontends::Frontends;
use super::map::NetworkMap;
use crate::ingress::state::{Cover, Guard};
use crate::model::PROXY_PORTS;

/// Where the proxy sees its files.
pub const FILES_DIR: &str = "/run/blixard-ingress-files";
/// The directory of the proxy's sockets.
pub const SOCKET_DIR: &str = "/run/blixard-ingress";
pub const UNIT: &str = "blixard-ingress.service";
pub const CONFIG_FILE: &str = "haproxy.cfg";

/// HAProxy limits the words in a line.
const WORDS_PER_LINE: usize = 32;

/// What a host offers its proxy.
#[derive(Debug, Clone, Copy)]
pub struct ProxyHost<'a> {
    /// Identifies the installed HAProxy. A reload executes it again.
    pub program: &'a str,
    /// The ID of each certificate that the host has, by its name.
    pub certificates: &'a BTreeMap<Domain, Sha256Hash>,
    pub has_ipv6: bool,
    pub settings: ProxySettings,
}

/// A host's own configuration of its proxy.
#[derive(Debug, Clone, Copy, Default)]
pub struct ProxySettings {
    /// The only address to listen on, for another proxy of this host.
    pub behind_proxy: Option<SocketAddrV4>,
    pub access_log: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyConfig {
    /// The text of each file, by its name. [`CONFIG_FILE`] names the others.
    pub files: BTreeMap<String, String>,
    /// Identifies everything that only a reload can change. A proxy reports it as its description.
    pub fingerprint: String,
    /// Whether each `BACKEND/SERVER` may receive requests.
    pub servers: BTreeMap<String, bool>,
    pub ports: BTreeSet<u16>,
    /// The guards of each port's backend.
    guards: BTreeMap<String, Vec<Guard>>,
}

/// The name of the file with a certificate's chain and key.
pub fn certificate_file(name: &Domain) -> String {
    format!("{}.pem", digest(name.as_str()))
}

fn digest(text: &str) -> String {
    HEXLOWER.encode(&Sha256Hash::of(text.as_bytes()).0)
}

/// The VM or group, and the port, that a backend's name stands for.
pub fn parse_backend(name: &str) -> Option<(VmId, &str)> {
    let (workload, port) = name.rsplit_once(':')?;
    Some((workload.replace(':', "/").parse().ok()?, port))
}

/// The files that [`CONFIG_FILE`] names.
#[derive(Default)]
struct Files(BTreeMap<String, String>);

impl Files {
    /// Returns the path. It changes with the text, so the previous configuration stays whole until the next has loaded.
    fn add(&mut self, kind: &str, text: String) -> String {
        let name = format!("{kind}-{}", digest(&text));
        self.0.insert(name.clone(), text);
        format!("{FILES_DIR}/{name}")
    }
}

impl ProxyConfig {
    pub fn of(map: &NetworkMap, host: ProxyHost<'_>) -> Self {
        let published = map.published_ports();
        let is_used =
            |port: &u16| host.settings.behind_proxy.is_none() && !published.contains(&(Protocol::Tcp, *port));
        let ports: BTreeSet<u16> = PROXY_PORTS.into_iter().filter(is_used).collect();
        let backends = Backends::of(map);
        let mut files = Files::default();
        let body = [
            global(
                backends
                    .has_sign_in
                    .then(|| files.add("sign-in", include_str!("haproxy/sign-in.lua").to_owned())),
            ),
            DEFAULTS.to_owned(),
            Frontends { map, host, backends: &backends, files: &mut files }.text(&ports),
            backends.sections.into_values().collect(),
        ]
        .concat();
        let fingerprint = digest(&(body.replace(" disabled\n", "\n") + host.program));
        files.0.insert(CONFIG_FILE.to_owned(), format!("global\n  description {fingerprint}\n{body}"));
        Self { files: files.0, fingerprint, servers: backends.servers, ports, guards: backends.guards }
    }

    /// The backends of an earlier configuration that are gone, or whose connections have not passed one of the present guards.
    pub fn newly_guarded<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a str> {
        earlier.guards.iter().filter_map(|(backend, before)| {
            let is_new = |guard: &Guard| guard.clone().without(before, Cover::AsStrict).is_some();
            self.guards
                .get(backend)
                .is_none_or(|guards| guards.iter().any(is_new))
                .then_some(backend.as_str())
        })
    }
}

/// A replaced worker keeps its connections, such as WebSockets, for a day or for 50 reloads.
///
/// A buffer holds 32 KiB of headers, and those that a route or a sign-in adds. HTTP/2 sends each cookie as a header.
fn global(script: Option<String>) -> String {
    // Newer versions warn unless this is set before a script is loaded, and older ones refuse it.
    let conversion = ".if version_atleast(3.2)\n  tune.lua.bool-sample-conversion normal\n.endif\n";
    let script = script.map_or_default(|file| format!("{conversion}  lua-load-per-thread {file}\n"));
    format!(
        "  stats socket {SOCKET_DIR}/worker.sock mode 600 level admin
  hard-stop-after 24h
  mworker-max-reloads 50
  ssl-default-bind-options ssl-min-ver TLSv1.2
  ssl-load-extra-files none
  tune.bufsize 49152
  tune.maxrewrite 12288
  tune.http.maxhdr 256
{script}"
    )
}

/// A request is sent again only if its connection failed, or if it is idempotent and got no response at all. `tcp-ut` and
/// the keepalives end the connections to a host that has died. Headers with `_` would pass as `X-Forwarded-For` in CGI.
///
/// A replaced worker learns no change of health, and still answers one request on each idle connection. So those last no
/// longer than the default of `update.minHealthyMs`.
const DEFAULTS: &str = "defaults
  mode http
  option idle-close-on-response
  option http-ignore-probes
  option http-restrict-req-hdr-names delete
  option redispatch 1
  option srvtcpka
  srvtcpka-idle 10
  srvtcpka-intvl 5
  retries 3
  retry-on conn-failure empty-response
  balance roundrobin
  default-server tcp-ut 20s
  timeout connect 1s
  timeout http-request 30s
  timeout http-keep-alive 10s
  timeout client 5m
  timeout server 5m
  timeout tunnel 1h
backend to_https
  http-request redirect location https://%[var(txn.host)]%[pathq] code 308
backend no_https
  http-request return status 503 content-type text/plain string \"this domain needs HTTPS, which is not available yet\\n\"
backend unknown_path
  http-request return status 404 content-type text/plain string \"no VM has this path\\n\"
backend unknown
  http-request return status 404 content-type text/plain string \"no VM has this domain\\n\"
";

fn acl(name: &str, source: &str, subnets: &BTreeSet<Subnet>) -> String {
    let subnets: Vec<_> = subnets.iter().map(ToString::to_string).collect();
    subnets
        .chunks(WORDS_PER_LINE)
        .map(|chunk| format!("  acl {name} {source} {}\n", chunk.join(" ")))
        .collect::<Vec<_>>()
        .concat()
}

#[cfg(test)]
mod tests;
