//! The backends: one for each port, redirect and sign-in, with its guards and its replicas.

use std::collections::BTreeMap;

use blixard_model::definition::{HeaderName, PathPrefix};
use blixard_model::settings::{Auth, Speaks};
use blixard_model::{Domain, TenantName, VmId};
use data_encoding::BASE64;

use super::scope::{self, ADMITTED};
use super::{SOCKET_DIR, acl, digest};
use crate::ingress::state::{Guard, GuardRule};
use crate::network::map::{MapVm, NetworkMap};
use crate::network::sites::{MapGuard, MapRoute};

/// The listener through which `sign-in.lua` reaches the replicas of a sign-in.
pub(super) const SIGN_IN_SOCKET: &str = "sign-in.sock";

/// Keeps a request within the path that the proxy has seen. Servers differ in what they take for `..`, some obey these
/// headers, and an upgrade to HTTP/2 would hide all later requests.
const ONE_PATH: &str = r"  http-request deny status 400 if { path_reg -i '([/\\]|%(25)*(2f|5c))([.]|%(25)*2e){1,2}($|[/\\;]|%(25)*([01].|20|23|2f|3b|3f|5c))' }
  http-request del-header x-original-url
  http-request del-header x-rewrite-url
  http-request del-header upgrade if { req.hdr(upgrade) -i h2c h2 }
";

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
    /// See [`super::ProxyConfig::guards`].
    pub(super) guards: BTreeMap<String, Vec<Guard>>,
    pub(super) has_sign_in: bool,
    replicas: BTreeMap<&'a VmId, Vec<Replica<'a>>>,
}

/// The port behind a backend, and the tenant for which the proxy connects to it.
#[derive(Clone, Copy)]
struct Target<'a> {
    workloads: &'a [VmId],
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
        let MapRoute { workload, port, http, .. } = route;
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
        self.guards.insert(name.clone(), route.all_guards().into_iter().map(|entry| entry.guard).collect());
        let mut rules = self.guard_rules(route);
        for (header, value) in &http.response_headers {
            let value = BASE64.encode(value.as_str().as_bytes());
            rules += &format!("  http-after-response set-header {header} %[str({value}),b64dec]\n");
        }
        let workloads: Vec<_> = [workload].into_iter().chain(&route.partner).cloned().collect();
        self.add_section(
            &name,
            &rules,
            Target { workloads: &workloads, port, speaks: http.speaks, user: workload.tenant() },
        );
        Some(name)
    }

    /// A request must pass each guard. Addresses are checked first, because that costs nothing.
    fn guard_rules(&mut self, route: &MapRoute) -> String {
        let mut guards = route.all_guards();
        guards.sort_by_key(|entry| entry.guard.auth().is_some());
        let sign_ins: Vec<_> = guards.iter().filter_map(|entry| entry.guard.auth()).collect();
        let mut rules = String::new();
        if !route.http.paths.is_empty()
            || !sign_ins.is_empty()
            || !guards.iter().all(|entry| scope::is_total(&entry.guard))
        {
            rules += ONE_PATH;
        }
        if !sign_ins.is_empty() {
            rules += "  http-request del-header remote- -m beg\n  http-request del-header x-auth-request- -m beg\n";
        }
        // The sign-in needs the client's own `Authorization`, and the script replaces it afterwards.
        for header in
            sign_ins.iter().flat_map(|auth| &auth.headers).filter(|header| header.as_str() != "authorization")
        {
            rules += &format!("  http-request del-header {header}\n");
        }
        for (index, entry) in guards.iter().enumerate() {
            match &entry.guard.rule {
                GuardRule::Clients(clients) if index == 0 && scope::is_total(&entry.guard) => {
                    rules += &acl("allowed", "src", clients);
                    rules += "  http-request deny unless allowed\n";
                }
                GuardRule::Clients(clients) => {
                    rules += &scope::exemptions(&entry.guard, index);
                    rules += &acl(&format!("allowed{index}"), "src", clients);
                    rules += &format!("  http-request deny unless allowed{index} or {ADMITTED}\n");
                }
                GuardRule::Auth(auth) => {
                    rules += &scope::exemptions(&entry.guard, index);
                    rules += &self.sign_in(route.workload.tenant(), auth, entry);
                }
            }
        }
        rules
    }

    /// Only an exemption or the script's last step admits a request, so no failure opens anything.
    fn sign_in(&mut self, user: &TenantName, auth: &Auth, entry: &MapGuard) -> String {
        let headers: Vec<_> = auth.headers.iter().map(HeaderName::as_str).collect();
        let mut rules = String::new();
        if let Some((workload, (domain, speaks))) = auth.workload(user).zip(entry.sign_in.as_ref()) {
            let name = format!("ask-{}", digest(&format!("{user} {workload} {}", auth.port)));
            let directives = format!(
                "  timeout server 5s\n  http-request set-uri %[pathq]\n  http-request set-header host {domain}\n"
            );
            self.add_section(
                &name,
                &directives,
                Target { workloads: &entry.servers, port: &auth.port, speaks: *speaks, user },
            );
            self.has_sign_in = true;
            rules += &format!(
                "  http-request lua.ask unix@{SOCKET_DIR}/{SIGN_IN_SOCKET} http://{name}{} ,{} unless {ADMITTED}
  http-response lua.pass-cookies if {{ var(txn.cookies) -m found }}
",
                auth.path,
                headers.join(",")
            );
        }
        format!(
            "{rules}  http-request set-var(txn.cause) str(sign-in) unless {ADMITTED}
  http-request return status 503 content-type text/plain string \"the sign-in is not available\\n\" unless {ADMITTED}
"
        )
    }

    /// Every replica is listed, healthy or not.
    fn add_section(&mut self, name: &str, rules: &str, target: Target<'_>) {
        let options = |speaks| match speaks {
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
        for (id, vm) in target.workloads.iter().filter_map(|workload| self.replicas.get(workload)).flatten() {
            let Some(port) = vm.served.get(target.port) else { continue };
            if !vm.admits(id, target.user) {
                continue;
            }
            let options = options(vm.details.speaks.get(target.port).copied().unwrap_or(target.speaks));
            let state = if vm.healthy { "" } else { " disabled" };
            text += &format!("  server {} {}:{port}{options}{state}\n", id.name(), vm.address);
            self.servers.insert(format!("{name}/{}", id.name()), vm.healthy);
        }
        self.sections.insert(name.to_owned(), text);
    }
}
