//! What the ingress does with the requests for a port: paths, redirects, headers, the guest's protocol, and a sign-in.
//!
//! A flake writes these keys beside those of [`Route`](super::Route). Changing them restarts nothing.

mod text;

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::text::{HeaderName, HeaderValue, PathPrefix, RequestTarget};
use super::parse::{duplicate, range, rule_broken};
use super::{DOMAINS_MAX, Route, Spec, SpecError, SpecProblem};
use crate::{Domain, TenantName, VmId};

/// The most headers or exceptions in a list.
const ENTRIES_MAX: u64 = 32;
const HEADER_BYTES_MAX: usize = 4096;

/// The settings of a VM's ports that have any, by the port's name.
pub type HttpRoutes = BTreeMap<String, HttpRoute>;

/// How the ingress handles the requests for one port.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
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
#[non_exhaustive]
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
    #[must_use]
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
    #[must_use]
    pub fn workload(&self, tenant: &TenantName) -> Option<VmId> {
        if self.vm.contains('/') { self.vm.parse() } else { format!("{tenant}/{}", self.vm).parse() }.ok()
    }

    fn validate(&self, key: &str, spec: &Spec) -> Result<(), SpecError> {
        range(&format!("{key}.headers"), self.headers.len() as u64, 0..=ENTRIES_MAX)?;
        range(&format!("{key}.except"), self.except.len() as u64, 0..=ENTRIES_MAX)?;
        if self.workload(&spec.tenant).is_none() {
            rule_broken(format!("{key}.vm"), &self.vm, "expected NAME or TENANT/NAME")
        } else if self.except.iter().any(|path| path.trimmed().is_empty()) {
            rule_broken(format!("{key}.except"), &"/", "this would open every path; remove it")
        } else if !spec.interfaces.is_empty() || spec.is_on_lan() {
            rule_broken(
                format!("{key}.vm"),
                &self.vm,
                "the VM's own `interfaces` or `network.lans` would bypass the sign-in; remove them",
            )
        } else {
            Ok(())
        }
    }
}

impl HttpRoute {
    /// The keys of this type in `ports.NAME`.
    pub(super) const KEYS: [&str; 5] = ["auth", "paths", "redirectFrom", "responseHeaders", "speaks"];

    /// Each domain and path that the port claims, and whether it only redirects. The path of a whole domain is empty.
    pub fn locations<'a>(&'a self, route: &'a Route) -> impl Iterator<Item = (&'a Domain, &'a str, bool)> {
        let paths = || self.paths.iter().map(PathPrefix::trimmed).chain(self.paths.is_empty().then_some(""));
        let served =
            route.domains.iter().flat_map(move |domain| paths().map(move |path| (domain, path, false)));
        served.chain(self.redirect_from.iter().map(|domain| (domain, "", true)))
    }

    fn validate(&self, name: &str, route: &Route, spec: &Spec) -> Result<(), SpecError> {
        let key = |key: &str| format!("ports.{name}.{key}");
        if route.domains.is_empty() {
            let rule = "`paths`, `redirectFrom`, `responseHeaders`, `speaks` and `auth` need `domains`";
            return rule_broken("ports".to_owned(), &name, rule);
        }
        if let Some(from) = self.redirect_from.first().filter(|_| route.host_name().is_none()) {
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
        let Some(guarded) = spec.ports.get(name).filter(|_| is_guarded) else { return Ok(()) };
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

/// Reads the settings from the JSON from which `spec` was parsed.
pub(super) fn parse(json: &Value, spec: &Spec) -> Result<HttpRoutes, SpecError> {
    let (mut all, mut seen) = (HttpRoutes::new(), BTreeSet::new());
    for (name, port) in json.get("ports").and_then(Value::as_object).into_iter().flatten() {
        let (route, http): (Route, HttpRoute) =
            (read(name, port, &Route::KEYS)?, read(name, port, &HttpRoute::KEYS)?);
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
            all.insert(name.clone(), http);
        }
    }
    Ok(all)
}

fn read<T: serde::de::DeserializeOwned>(name: &str, port: &Value, keys: &[&str]) -> Result<T, SpecError> {
    let selected: Value = keys.iter().filter_map(|key| Some((*key, port.get(key)?.clone()))).collect();
    serde_path_to_error::deserialize(selected).map_err(|error| SpecError {
        key: format!("ports.{name}.{}", error.path()),
        problem: SpecProblem::Shape(error.into_inner().to_string()),
    })
}

/// Adds the settings to the JSON schema of [`Spec`].
pub(super) fn extend_schema(root: &mut Value) {
    let http_schema = schemars::schema_for!(HttpRoute).to_value();
    for (from, to) in [("properties", "/$defs/Port/properties"), ("$defs", "/$defs")] {
        if let Some(object) = root.pointer_mut(to).and_then(Value::as_object_mut) {
            object.extend(http_schema.get(from).and_then(Value::as_object).cloned().unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::spec::{DataSettings, Rollout};

    fn spec(keys: &str) -> serde_json::Value {
        let keys = keys.replace("SSO", r#""vm": "sso", "path": "/check?group=a""#);
        let port: serde_json::Value =
            serde_json::from_str(&format!(r#"{{"port": 80, "domains": ["a.test"], {keys}}}"#)).unwrap();
        let api = json!({ "port": 81, "domains": ["a.test"], "paths": ["/api/"] });
        json!({ "schema": 1, "resources": { "vcpus": 1, "memoryMib": 64 }, "identity": {}, "network": {}, "ports": { "api": api, "web": port } })
    }

    #[test]
    fn settings_are_written_as_they_were_read() {
        let json = spec(
            r#""auth": {SSO, "headers": ["Remote-User"]}, "speaks": "h2c", "responseHeaders": {"A": "b"}, "redirectFrom": ["b.test"]"#,
        );
        let (spec, rollout) = Rollout::parse_with_spec(&json).unwrap();
        let (settings, mut again) =
            (DataSettings::parse(&json, &spec).unwrap(), rollout.to_json_with_spec(&spec).unwrap());
        settings.write(&mut again, &spec);
        assert!(settings.http["web"].auth.is_some());
        assert_eq!(DataSettings::parse(&again, &spec).unwrap(), settings);
    }

    #[test]
    fn unsafe_or_ambiguous_settings_are_refused() {
        for (keys, key) in [
            (r#""paths": ["/api"]"#, "web.domains"),
            (r#""paths": ["/a/*"]"#, "web.paths[0]"),
            (r#""paths": ["/a/../b"]"#, "web.paths[0]"),
            (r#""paths": ["/a\n  bind :22"]"#, "web.paths[0]"),
            (r#""redirectFrom": ["A.test"]"#, "web.redirectFrom"),
            (r#""responseHeaders": {"a": "b\r\nc: d"}"#, "web.responseHeaders.a"),
            (r#""auth": {SSO, "headers": ["Content-Length"]}"#, "web.auth.headers[0]"),
            (r#""auth": {SSO, "except": ["/"]}"#, "web.auth.except"),
            (r#""auth": {SSO}, "publish": 8080"#, "web.publish"),
            (r#""auth": {SSO}, "port": 81"#, "api.port"),
            (r#""paths": ["/admin"], "allowClients": ["10.0.0.0/8"], "port": 81"#, "api.port"),
        ] {
            assert_eq!(
                Rollout::parse_with_spec(&spec(keys)).unwrap_err().key,
                format!("ports.{key}"),
                "{keys}"
            );
        }
    }
}
