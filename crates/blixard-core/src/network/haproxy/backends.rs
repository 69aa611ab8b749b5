//! The backends: one for each port, redirect and sign-in, with its guards and its replicas.

use std::collections::BTreeMap;

use blixard_types::spec::{Auth, HeaderName, PathPrefix, Speaks};
use blixard_types::{Domain, TenantName, VmId};
use data_encoding::BASE64;

use super::{SOCKET_DIR, acl, digest};
use crate::network::map::{MapVm, NetworkMap};
use crate::network::sites::MapRoute;

/// The listener through which `sign-in.lua` reaches the replicas of a sign-in.
pub(super) const SIGN_IN_SOCKET: &str = "sign-in.sock";

/// Keeps a request within the path that the proxy has seen. Servers differ in what they take for `..`, some obey these
/// headers, and an upgrade to HTTP/2 would hide all later requests.
const ONE_PATH: &str = r"  http-request deny status 400 if { path_reg -i '([/\\]|%(25)*(2f|5c))([.]|%(25)*2e){1,2}($|[/\\;]|%(25)*([01].|20|23|2f|3b|3f|5c))' }
  http-request del-header x-original-url
  http-request del-header x-rewrite-url
  http-request del-header upgrade if { req.hdr(upgrade) -i h2c h2 }
";

/// A path that some server may decode to another one is never an exception.
const AMBIGUOUS: &str = r"{ path_reg -i '[^!-~]|[\\;]|[.][.]|%(?![2-9a-f][0-9a-f])|%(25|2e|2f|3b|5c|c0|c1|e0%80|f0%80|e2%80%a[456]|ef%b[89c])' }";

type Replica<'a> = (&'a VmId, &'a MapVm);

#[derive(Default)]
pub(super) struct Backends<'a> {
    /// The backend of each domain, or `@DOMAIN` if its path decides.
    pub(super) of_domains: BTreeMap<&'a Domain, String>,
    /// The backend of each `@DOMAIN/PATH/`.
    pub(super) of_paths: BTreeMap<String, String>,
    /// The text of each backend, by its name.
    pub(super) sections: BTreeMap<String, String>,
    /// See [`super::ProxyConfig::servers`].
    pub(super) servers: BTreeMap<String, bool>,
    pub(super) has_sign_in: bool,
    replicas: BTreeMap<&'a VmId, Vec<Replica<'a>>>,
}

/// The port behind a backend, and the tenant for which the proxy connects to it.
#[derive(Clone, Copy)]
struct Target<'a> {
    workload: &'a VmId,
    port: &'a str,
    speaks: Speaks,
    user: &'a TenantName,
}

impl<'a> Backends<'a> {
    pub(super) fn of(map: &'a NetworkMap) -> Self {
        let mut this = Self::default();
        for (id, vm) in map.vms.iter().filter(|(_, vm)| !vm.served.is_empty()) {
            this.replicas.entry(vm.workload(id)).or_default().push((id, vm));
        }
        for (domain, site) in &map.sites {
            let routes = site.routes();
            for route in routes.iter() {
                let Some(backend) = this.add(route) else { continue };
                let paths = &route.http.paths;
                if routes.len() == 1 && paths.is_empty() {
                    this.of_domains.insert(domain, backend);
                    continue;
                }
                this.of_domains.insert(domain, format!("@{domain}"));
                for path in paths.iter().map(PathPrefix::trimmed).chain(paths.is_empty().then_some("")) {
                    this.of_paths.insert(format!("@{domain}{path}/"), backend.clone());
                }
            }
        }
        this
    }

    /// Returns the name of the route's backend.
    fn add(&mut self, route: &MapRoute) -> Option<String> {
        let MapRoute { workload, port, clients, http, .. } = route;
        if let Some(target) = &route.redirect {
            let name = format!("redirect_{}", digest(target.as_str()));
            let location = format!("%[req.fhdr(x-forwarded-proto)]://{target}%[pathq]");
            self.sections.insert(
                name.clone(),
                format!("backend {name}\n  http-request redirect location {location} code 308\n"),
            );
            return Some(name);
        }
        let is_plain = port.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        let name = is_plain.then(|| format!("{}:{}:{port}", workload.tenant(), workload.name()))?;
        if self.sections.contains_key(&name) {
            return Some(name);
        }
        let mut rules = acl("allowed", "src", clients);
        if !clients.is_empty() {
            rules += "  http-request deny unless allowed\n";
        }
        if !http.paths.is_empty() || http.auth.is_some() {
            rules += ONE_PATH;
        }
        if let Some(auth) = &http.auth {
            rules += &self.guard(route, auth);
        }
        for (header, value) in &http.response_headers {
            let value = BASE64.encode(value.as_str().as_bytes());
            rules += &format!("  http-after-response set-header {header} %[str({value}),b64dec]\n");
        }
        self.add_section(
            &name,
            &rules,
            Target { workload, port, speaks: http.speaks, user: workload.tenant() },
        );
        Some(name)
    }

    /// Only an exception or the script's last step admits a request, so no failure opens anything.
    fn guard(&mut self, route: &MapRoute, auth: &Auth) -> String {
        const UNLESS_ADMITTED: &str = "unless { var(txn.admitted) -m found }";
        let user = route.workload.tenant();
        let headers: Vec<_> = auth.headers.iter().map(HeaderName::as_str).collect();
        let mut rules =
            "  http-request del-header remote- -m beg\n  http-request del-header x-auth-request- -m beg\n"
                .to_owned();
        // The sign-in needs the client's own `Authorization`, and the script replaces it afterwards.
        for header in headers.iter().filter(|header| **header != "authorization") {
            rules += &format!("  http-request del-header {header}\n");
        }
        for path in &auth.except {
            rules += &format!("  acl excepted path,concat(/) -m beg {path}/\n");
        }
        if !auth.except.is_empty() {
            rules += &format!("  http-request set-var(txn.admitted) bool(1) if excepted !{AMBIGUOUS}\n");
        }
        if let Some((workload, (domain, speaks))) = auth.workload(user).zip(route.sign_in.as_ref()) {
            let name = format!("ask-{}", digest(&format!("{user} {workload} {}", auth.port)));
            let own = format!(
                "  timeout server 5s\n  http-request set-uri %[pathq]\n  http-request set-header host {domain}\n"
            );
            self.add_section(
                &name,
                &own,
                Target { workload: &workload, port: &auth.port, speaks: *speaks, user },
            );
            self.has_sign_in = true;
            rules += &format!(
                "  http-request lua.ask unix@{SOCKET_DIR}/{SIGN_IN_SOCKET} http://{name}{} ,{} {UNLESS_ADMITTED}
  http-response lua.pass-cookies if {{ var(txn.cookies) -m found }}
",
                auth.path,
                headers.join(",")
            );
        }
        format!(
            "{rules}  http-request set-var(txn.cause) str(sign-in) {UNLESS_ADMITTED}
  http-request return status 503 content-type text/plain string \"the sign-in is not available\\n\" {UNLESS_ADMITTED}
"
        )
    }

    /// Every replica is listed, healthy or not.
    fn add_section(&mut self, name: &str, rules: &str, target: Target<'_>) {
        let options = match target.speaks {
            Speaks::Http => "",
            Speaks::H2c => " proto h2",
            // The cluster network has already authenticated the address.
            Speaks::Https => " ssl verify none sni req.fhdr(host),host_only alpn h2,http/1.1 ws h1",
        };
        let mut text = format!("backend {name}\n{rules}");
        if target.speaks == Speaks::Https {
            // This includes the handshake.
            text += "  timeout connect 5s\n";
        }
        for (id, vm) in self.replicas.get(target.workload).into_iter().flatten() {
            let Some(port) = vm.served.get(target.port).filter(|_| vm.admits(id, target.user)) else {
                continue;
            };
            let state = if vm.healthy { "" } else { " disabled" };
            text += &format!("  server {} {}:{port}{options}{state}\n", id.name(), vm.address);
            self.servers.insert(format!("{name}/{}", id.name()), vm.healthy);
        }
        self.sections.insert(name.to_owned(), text);
    }
}
