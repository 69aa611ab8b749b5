//! The listeners: who the client is, and which backend gets its request.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::Domain;
use data_encoding::BASE64URL_NOPAD;

use super::backends::{Backends, SIGN_IN_SOCKET};
use super::{FILES_DIR, Files, ProxyHost, SOCKET_DIR, WORDS_PER_LINE, acl, certificate_file, log};
use crate::network::map::NetworkMap;
use crate::network::sites::MapSite;

/// The most trusted proxies in a row.
const HOPS_MAX: usize = 6;
/// Removes the port of an entry of `X-Forwarded-For`. An entry such as `unknown` becomes an address that is not trusted,
/// so that the client's own entries before it do not count.
const ADDRESS: &str =
    r#"regsub("^(?:[[](.*)[]].*|([0-9.]+):[0-9]+)$","\1\2"),regsub("^(?![0-9a-fA-F:.]{3,}$).*",0.0.0.0)"#;
const HAS_TLS: &str = "{ var(txn.tls) -m found }";

pub(super) struct Frontends<'a> {
    pub(super) map: &'a NetworkMap,
    pub(super) host: ProxyHost<'a>,
    pub(super) backends: &'a Backends<'a>,
    pub(super) files: &'a mut Files,
}

impl Frontends<'_> {
    pub(super) fn text(mut self, ports: &BTreeSet<u16>) -> String {
        let backends = self.backends;
        let all = self.table("https", |domain, _| backends.of_domains.get(domain).cloned());
        let route = self.route();
        let mut parts = Vec::new();
        if let Some(address) = self.host.settings.behind_proxy {
            parts.extend([
                format!("frontend local\n  bind {address}\n"),
                self.client("http"),
                lookup("site", &all, ""),
                route.clone(),
            ]);
        }
        if ports.contains(&80) {
            let plain = self.table("http", |domain, site| {
                let backend = backends.of_domains.get(domain)?;
                let redirects = site.certificate.is_some() && ports.contains(&443);
                let closes = site.needs_https.then_some("no_https");
                Some(if redirects { "to_https" } else { closes.unwrap_or(backend) }.to_owned())
            });
            let lookups = if self.map.proxy.trusted.is_empty() {
                lookup("site", &plain, "")
            } else {
                lookup("site", &all, HAS_TLS) + &lookup("site", &plain, &format!("!{HAS_TLS}"))
            };
            parts.extend([
                self.bind("http", 80, ""),
                self.client("http"),
                lookups,
                self.challenges(),
                route.clone(),
            ]);
        }
        if ports.contains(&443) {
            let tls = format!(" ssl crt-list {} strict-sni alpn h2,http/1.1", self.certificates());
            parts.extend([
                self.bind("https", 443, &tls),
                self.client("https"),
                lookup("site", &all, ""),
                route,
            ]);
        }
        if backends.has_sign_in {
            parts.push(format!("frontend sign_in\n  bind {SOCKET_DIR}/{SIGN_IN_SOCKET} mode 600\n  use_backend %[req.fhdr(host)]\n"));
        }
        parts.concat()
    }

    /// Writes a file with a value for each domain that has one.
    fn table(&mut self, kind: &str, value: impl Fn(&Domain, &MapSite) -> Option<String>) -> String {
        let lines = self
            .map
            .sites
            .iter()
            .filter_map(|(domain, site)| Some(format!("{domain} {}\n", value(domain, site)?)));
        self.files.add(kind, lines.collect())
    }

    fn bind(&self, name: &str, port: u16, options: &str) -> String {
        let ipv6 =
            if self.host.has_ipv6 { format!("  bind :::{port} v6only{options}\n") } else { String::new() };
        format!("frontend {name}\n  bind 0.0.0.0:{port}{options}\n{ipv6}")
    }

    fn certificates(&mut self) -> String {
        let mut names = BTreeMap::<_, Vec<_>>::new();
        let mut list = String::new();
        for (domain, site) in &self.map.sites {
            if let Some(held) =
                site.certificate.as_ref().and_then(|(name, _)| self.host.certificates.get_key_value(name))
            {
                names.entry(held).or_default().push(domain.as_str());
            }
        }
        for ((name, id), domains) in names {
            for domains in domains.chunks(WORDS_PER_LINE) {
                list += &format!("# {id}\n{FILES_DIR}/{} {}\n", certificate_file(name), domains.join(" "));
            }
        }
        self.files.add("certificates", list)
    }

    /// Takes the last address that is not trusted as the client, and replaces every header in which that could claim
    /// another address, scheme or host.
    fn client(&self, scheme: &str) -> String {
        let mut before = acl("trusted", "src", &self.map.proxy.trusted);
        let mut after = String::new();
        let mut hops = vec!["trusted"; if before.is_empty() { 0 } else { HOPS_MAX }];
        if self.host.settings.behind_proxy.is_some() {
            hops.insert(0, "TRUE");
        }
        if let Some(first) = hops.first() {
            before += &format!(
                "  http-request set-var(txn.tls) bool(1) if {first} {{ req.hdr(x-forwarded-proto) -i https wss }}\n"
            );
            after = format!("  http-request set-header x-forwarded-proto https if {HAS_TLS}\n");
        }
        for (condition, hop) in hops.into_iter().zip(1..) {
            before += &format!(
                "  http-request set-src 'req.hdr(x-forwarded-for,-{hop}),{ADDRESS}' if {condition}\n"
            );
        }
        format!(
            "{before}  http-request del-header x-forwarded- -m beg
  http-request del-header forwarded
  http-request del-header x-real-ip
  http-request add-header x-forwarded-for %[src]
  http-request add-header x-forwarded-proto {scheme}
{after}  http-request set-var(txn.host) req.fhdr(host),host_only,rtrim(.),lower
"
        )
    }

    /// RFC 8555, 8.3: the response follows from the token and the account's key, so every proxy can give it.
    fn challenges(&mut self) -> String {
        let Some(thumbprint) = self.map.proxy.thumbprint else { return String::new() };
        let file = self.table("challenges", |_, site| (!site.passes_challenges).then(|| "own".to_owned()));
        format!(
            "  http-request return status 200 content-type text/plain lf-string %[path,field(-1,/)].{} \
             if {{ path_beg /.well-known/acme-challenge/ }} {{ var(txn.host),map_str({file}) -m found }} \
             {{ path_reg '^/[^/]+/[^/]+/[-_A-Za-z0-9]{{1,128}}$' }}\n",
            BASE64URL_NOPAD.encode(&thumbprint.0)
        )
    }

    /// The rules that follow the lookup of the domain.
    fn route(&mut self) -> String {
        let mut rules = String::new();
        if !self.backends.of_paths.is_empty() {
            // A path comes before its prefixes. With the final slash, only whole segments match.
            let lines: Vec<_> = self
                .backends
                .of_paths
                .iter()
                .rev()
                .map(|(key, backend)| format!("{key} {backend}\n"))
                .collect();
            let file = self.files.add("paths", lines.concat());
            rules += &format!(
                "  http-request set-var(txn.path) path
  http-request set-var(txn.site) var(txn.site),concat(,txn.path,/),map_beg({file},unknown_path) if {{ var(txn.site) -m beg @ }}
"
            );
        }
        if self.host.settings.access_log {
            let owners =
                self.table("owners", |domain, site| Some(log::owner(site.workload.tenant(), domain)));
            rules += &(lookup("owner", &owners, "") + log::RULES);
        }
        rules
            + "  http-request disable-l7-retry unless { method GET HEAD OPTIONS }\n  use_backend %[var(txn.site,unknown)]\n"
    }
}

/// Sets a variable to the value for the request's name, or else for the wildcard that matches it.
fn lookup(variable: &str, file: &str, condition: &str) -> String {
    let set = format!("  http-request set-var(txn.{variable}) var(txn.host)");
    let exact = if condition.is_empty() { String::new() } else { format!(" if {condition}") };
    format!(
        "{set},map_str({file}){exact}\n\
         {set},regsub(^[-_a-z0-9]+,*),map_str({file}) if !{{ var(txn.{variable}) -m found }} {condition}\n"
    )
}
