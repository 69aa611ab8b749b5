//! What the ingress does with the requests for a port: paths, redirects, headers, the guest's protocol, and a sign-in.
//!
//! A flake writes these keys beside those of [`Route`](super::Route). Changing them restarts nothing.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DOMAINS_MAX, Route, Routes};
use crate::definition::input::{duplicate, range, rule_broken};
use crate::definition::{Definition, HeaderName, HeaderValue, PathPrefix, RequestTarget, SpecError};
use crate::{Domain, TenantName, VmId};

/// The most headers or exceptions in a list.
const ENTRIES_MAX: u64 = 32;
const HEADER_BYTES_MAX: usize = 4096;

/// The settings of a VM's ports that have any, by the port's name.
pub type HttpRoutes = BTreeMap<String, HttpRoute>;

/// How the ingress handles the requests for one port.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HttpRoute {
    /// The paths of the domains that lead to this port, such as `/api`. The longest one wins, and the guest gets the whole
    /// path. If the list is empty, all do.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub paths: BTreeSet<PathPrefix>,
    /// Names that redirect to the port's first domain, such as `www.example.org`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub redirect_from: Vec<Domain>,
    /// Headers that every response gets, in place of the guest's own of the same name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub response_headers: BTreeMap<HeaderName, HeaderValue>,
    /// The protocol of the guest on this port.
    pub speaks: Speaks,
    /// Lets a sign-in service decide about each request. Other VMs then cannot connect to the port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auth: Option<Auth>,
}

/// The protocol between the ingress and a guest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Speaks {
    /// Plain HTTP/1.1.
    #[default]
    Http,
    /// Plain HTTP/2, as gRPC servers use it.
    H2c,
    /// HTTP/1.1 or HTTP/2 over TLS. The guest's certificate is not verified.
    Https,
}

/// Forward authentication through a VM that runs a service such as oauth2-proxy or Authelia.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Auth {
    /// The sign-in VM or group, as `NAME` or `TENANT/NAME`. One of another tenant must list this one in `network.allowFrom`.
    pub vm: String,
    /// The name of its port, which must have a domain.
    #[serde(default = "default_port")]
    pub port: String,
    /// The path that answers with 2xx only for a user who may pass, such as `/api/authz/forward-auth`.
    pub path: RequestTarget,
    /// The headers of that answer that the guest gets, such as `Remote-User`. A client cannot set them.
    #[serde(default)]
    pub headers: BTreeSet<HeaderName>,
    /// The paths that need no sign-in, such as `/api/ping`.
    #[serde(default)]
    pub except: BTreeSet<PathPrefix>,
}

fn default_port() -> String {
    "http".to_owned()
}

impl Speaks {
    /// The value as a flake writes it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::H2c => "h2c",
            Self::Https => "https",
        }
    }
}

impl Auth {
    /// The sign-in VM or group, for a port of `tenant`.
    pub fn workload(&self, tenant: &TenantName) -> Option<VmId> {
        if self.vm.contains('/') { self.vm.parse() } else { format!("{tenant}/{}", self.vm).parse() }.ok()
    }

    fn validate(&self, key: &str, spec: &Definition) -> Result<(), SpecError> {
        range(&format!("{key}.headers"), self.headers.len() as u64, 0..=ENTRIES_MAX)?;
        range(&format!("{key}.except"), self.except.len() as u64, 0..=ENTRIES_MAX)?;
        if self.workload(&spec.tenant).is_none() {
            rule_broken(format!("{key}.vm"), &self.vm, "expected NAME or TENANT/NAME")
        } else if self.except.iter().any(|path| path.trimmed().is_empty()) {
            rule_broken(format!("{key}.except"), &"/", "this would open every path; remove it")
        } else {
            Ok(())
        }
    }
}

impl HttpRoute {
    /// Each domain and path that the port claims, and whether it only redirects. The path of a whole domain is empty.
    pub fn locations<'a>(&'a self, route: &'a Route) -> impl Iterator<Item = (&'a Domain, &'a str, bool)> {
        let paths = || self.paths.iter().map(PathPrefix::trimmed).chain(self.paths.is_empty().then_some(""));
        let served =
            route.domains.iter().flat_map(move |domain| paths().map(move |path| (domain, path, false)));
        served.chain(self.redirect_from.iter().map(|domain| (domain, "", true)))
    }

    fn validate(&self, name: &str, route: &Route, spec: &Definition) -> Result<(), SpecError> {
        let key = |key: &str| format!("ports.{name}.{key}");
        if route.domains.is_empty() {
            let rule = "`paths`, `redirectFrom`, `responseHeaders`, `speaks` and `auth` need `domains`";
            return rule_broken("ports".to_owned(), &name, rule);
        }
        if route.host_name().is_none()
            && let Some(from) = self.redirect_from.first()
        {
            return rule_broken(key("redirectFrom"), from, "this needs a domain that is no wildcard");
        }
        range(&key("responseHeaders"), self.response_headers.len() as u64, 0..=ENTRIES_MAX)?;
        let size: usize = self
            .response_headers
            .iter()
            .map(|(name, value)| name.as_str().len() + value.as_str().len())
            .sum();
        if size > HEADER_BYTES_MAX {
            return rule_broken(key("responseHeaders"), &format!("{size} bytes"), "the limit is 4 KiB");
        }
        self.auth.iter().try_for_each(|auth| auth.validate(&key("auth"), spec))?;
        // The guest may read a path differently than the proxy does, so another route to its port would be a way in.
        let is_guarded = self.auth.is_some() || !self.paths.is_empty() && !route.allow_clients.is_empty();
        if !is_guarded {
            return Ok(());
        }
        let Some(guarded) = spec.ports.get(name) else { return Ok(()) };
        if let Some(number) = guarded.publish {
            return rule_broken(key("publish"), &number, "a published port would bypass `auth`; remove it");
        }
        let twin = spec.ports.iter().find(|(other, port)| {
            *other != name && (port.port, port.protocol) == (guarded.port, guarded.protocol)
        });
        twin.map_or(Ok(()), |(other, _)| {
            let rule = "another name guards this port with `auth` or `allowClients`, and this one would bypass it; remove it";
            rule_broken(format!("ports.{other}.port"), &guarded.port, rule)
        })
    }
}

/// Checks the settings of all ports, and that no two of them claim one location.
///
/// # Errors
/// Returns the first problem and its key.
pub(crate) fn check_http_routes(
    all: &HttpRoutes,
    routes: &Routes,
    spec: &Definition,
) -> Result<(), SpecError> {
    let mut seen = BTreeSet::new();
    for name in spec.ports.keys() {
        let route = routes.get(name).cloned().unwrap_or_default();
        let http = all.get(name).cloned().unwrap_or_default();
        for (domain, path, is_redirect) in http.locations(&route) {
            let key = format!("ports.{name}.{}", if is_redirect { "redirectFrom" } else { "domains" });
            let location = format!("{domain}{path}");
            if seen.len() == DOMAINS_MAX {
                rule_broken(
                    key,
                    &location,
                    "the limit is 1000 domains, and each path of a domain counts as one",
                )?;
            } else if let Some(location) = seen.replace(location) {
                duplicate(key, &location)?;
            }
        }
        if http != HttpRoute::default() {
            http.validate(name, &route, spec)?;
        }
    }
    Ok(())
}
