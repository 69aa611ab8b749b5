//! The configuration of HAProxy on an ingress host.
//!
//! Its text has only validated names, addresses and hashes. A change of health alters [`ProxyConfig::servers`] and the
//! word `disabled`, but not the fingerprint, so it needs no reload.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::spec::Protocol;
use blixard_types::{Domain, Sha256Hash, Subnet, VmId};
use data_encoding::{BASE64URL_NOPAD, HEXLOWER};

use super::map::NetworkMap;
use super::sites::MapSite;
use crate::model::PROXY_PORTS;

/// Where the proxy sees its files.
pub const FILES_DIR: &str = "/run/blixard-ingress-files";
/// The directory of the proxy's sockets.
pub const SOCKET_DIR: &str = "/run/blixard-ingress";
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
}

/// The name of the file with a certificate's chain and key.
#[must_use]
pub fn certificate_file(name: &Domain) -> String {
    format!("{}.pem", digest(name.as_str()))
}

fn digest(text: &str) -> String {
    HEXLOWER.encode(&Sha256Hash::of(text.as_bytes()).0)
}

/// The VM or group, and the port, that a backend's name stands for.
#[must_use]
pub fn parse_backend(name: &str) -> Option<(VmId, &str)> {
    let (workload, port) = name.rsplit_once(':')?;
    Some((workload.replace(':', "/").parse().ok()?, port))
}

fn backend_name(site: &MapSite) -> Option<String> {
    let is_plain = site.port.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    is_plain.then(|| format!("{}:{}:{}", site.workload.tenant(), site.workload.name(), site.port))
}

impl ProxyConfig {
    #[must_use]
    pub fn of(map: &NetworkMap, host: ProxyHost<'_>) -> Self {
        let published = map.published_ports();
        let ports: BTreeSet<u16> =
            PROXY_PORTS.into_iter().filter(|port| !published.contains(&(Protocol::Tcp, *port))).collect();
        let sites: Vec<_> =
            map.sites.iter().filter_map(|(domain, site)| Some((domain, site, backend_name(site)?))).collect();
        let (mut plain, mut secure, mut names) = (String::new(), String::new(), BTreeMap::<_, Vec<_>>::new());
        for (domain, site, backend) in &sites {
            let redirects = site.certificate.is_some() && ports.contains(&443);
            plain += &format!("{domain} {}\n", if redirects { "to_https" } else { backend });
            secure += &format!("{domain} {backend}\n");
            let held = site.certificate.as_ref().and_then(|(name, _)| host.certificates.get_key_value(name));
            if let Some(held) = held {
                names.entry(held).or_default().push(domain.as_str());
            }
        }
        let mut list = String::new();
        for ((name, id), domains) in names {
            for domains in domains.chunks(WORDS_PER_LINE) {
                list += &format!("# {id}\n{FILES_DIR}/{} {}\n", certificate_file(name), domains.join(" "));
            }
        }
        // A file's name changes with its text, so the previous configuration stays whole until the next has loaded.
        let mut files = BTreeMap::new();
        let [plain, secure, list] =
            [("http", plain), ("https", secure), ("certificates", list)].map(|(kind, text)| {
                let name = format!("{kind}-{}", digest(&text));
                files.insert(name.clone(), text);
                format!("{FILES_DIR}/{name}")
            });
        let mut body = DEFAULTS.to_owned();
        if ports.contains(&80) {
            body += &format!("frontend http\n{}{}", bind(80, host, ""), plain_rules(map, &plain, &secure));
        }
        if ports.contains(&443) {
            let tls = format!(" ssl crt-list {list} strict-sni alpn h2,http/1.1");
            let rules = [client_rules(map, "https"), lookup(&secure, ""), ROUTE.to_owned()];
            body += &format!("frontend https\n{}{}", bind(443, host, &tls), rules.concat());
        }
        let backends = sites.into_iter().map(|(_, site, name)| (name, site)).collect();
        let (backends, servers) = backends_of(map, &backends);
        body += &backends;
        let fingerprint = digest(&(body.replace(" disabled\n", "\n") + host.program));
        files.insert(CONFIG_FILE.to_owned(), format!("{}{body}", global(&fingerprint)));
        Self { files, fingerprint, servers, ports }
    }
}

/// A replaced worker keeps its connections, such as WebSockets, for a day or for 50 reloads.
fn global(fingerprint: &str) -> String {
    format!(
        "global
  description {fingerprint}
  stats socket {SOCKET_DIR}/worker.sock mode 600 level admin
  hard-stop-after 24h
  mworker-max-reloads 50
  ssl-default-bind-options ssl-min-ver TLSv1.2
  ssl-load-extra-files none
"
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
  http-request redirect scheme https code 308
backend unknown
  http-request return status 404 content-type text/plain string \"no VM has this domain\\n\"
";

const ROUTE: &str = "  http-request disable-l7-retry unless { method GET HEAD OPTIONS }
  use_backend %[var(txn.site,unknown)]
";

fn bind(port: u16, host: ProxyHost<'_>, options: &str) -> String {
    let ipv6 = if host.has_ipv6 { format!("  bind :::{port} v6only{options}\n") } else { String::new() };
    format!("  bind 0.0.0.0:{port}{options}\n{ipv6}")
}

fn acl(name: &str, source: &str, subnets: &BTreeSet<Subnet>) -> String {
    let subnets: Vec<_> = subnets.iter().map(ToString::to_string).collect();
    subnets
        .chunks(WORDS_PER_LINE)
        .map(|chunk| format!("  acl {name} {source} {}\n", chunk.join(" ")))
        .collect::<Vec<_>>()
        .concat()
}

/// Replaces every header in which a client could claim another address, scheme or host.
fn client_rules(map: &NetworkMap, scheme: &str) -> String {
    let (mut before, mut after) = (acl("trusted", "fc_src", &map.proxy.trusted), "");
    if !before.is_empty() {
        before += "  http-request set-src req.hdr_ip(x-forwarded-for) if trusted
  http-request set-var(txn.tls) bool(1) if trusted { req.hdr(x-forwarded-proto) -i https }
";
        after = "  http-request set-header x-forwarded-proto https if { var(txn.tls) -m found }\n";
    }
    format!(
        "{before}  http-request del-header x-forwarded- -m beg
  http-request del-header forwarded
  http-request del-header x-real-ip
  http-request add-header x-forwarded-for %[src]
  http-request add-header x-forwarded-proto {scheme}
{after}"
    )
}

/// Finds the request's backend by its name, or else by the wildcard that matches it.
fn lookup(file: &str, condition: &str) -> String {
    let set = "  http-request set-var(txn.site) req.fhdr(host),host_only,rtrim(.),lower";
    let exact = if condition.is_empty() { String::new() } else { format!(" if {condition}") };
    format!(
        "{set},map_str({file}){exact}\n{set},regsub(^[^.]+,*),map_str({file}) if !{{ var(txn.site) -m found }} {condition}\n"
    )
}

fn plain_rules(map: &NetworkMap, plain: &str, secure: &str) -> String {
    let lookups = if map.proxy.trusted.is_empty() {
        lookup(plain, "")
    } else {
        lookup(secure, "{ var(txn.tls) -m found }") + &lookup(plain, "!{ var(txn.tls) -m found }")
    };
    // RFC 8555, 8.3: the response follows from the token and the account's key, so every proxy can give it.
    let challenge = map.proxy.thumbprint.map(|thumbprint| {
        format!(
            "  http-request return status 200 content-type text/plain lf-string %[path,field(-1,/)].{} \
             if {{ path_beg /.well-known/acme-challenge/ }} {{ var(txn.site) -m found }} \
             {{ path_reg '^/[^/]+/[^/]+/[-_A-Za-z0-9]{{1,128}}$' }}\n",
            BASE64URL_NOPAD.encode(&thumbprint.0)
        )
    });
    [client_rules(map, "http"), lookups, challenge.unwrap_or_default(), ROUTE.to_owned()].concat()
}

/// Every replica is listed, healthy or not.
fn backends_of(map: &NetworkMap, backends: &BTreeMap<String, &MapSite>) -> (String, BTreeMap<String, bool>) {
    let mut replicas: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (id, vm) in &map.vms {
        for (name, port) in &vm.served {
            replicas.entry((vm.workload(id), name)).or_default().push((id.name(), vm, port));
        }
    }
    let (mut text, mut servers) = (String::new(), BTreeMap::new());
    for (backend, site) in backends {
        text += &format!("backend {backend}\n");
        if !site.clients.is_empty() {
            text += &(acl("allowed", "src", &site.clients) + "  http-request deny unless allowed\n");
        }
        for (name, vm, port) in replicas.get(&(&site.workload, &site.port)).into_iter().flatten() {
            text += &format!(
                "  server {name} {}:{port}{}\n",
                vm.address,
                if vm.healthy { "" } else { " disabled" }
            );
            servers.insert(format!("{backend}/{name}"), vm.healthy);
        }
    }
    (text, servers)
}

#[cfg(test)]
mod tests;
