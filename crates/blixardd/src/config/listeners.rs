//! `[cache]`, `[metrics]` and `[web]`: the HTTP listeners of the Nix binary cache, the Prometheus endpoint and the dashboard.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use blixard_core::model::Role;
use blixard_model::NodeAddress;
use blixard_web::PublicUrl;
use serde::{Deserialize, Deserializer};

use super::{Config, InvalidKey, ensure, ensure_absolute, invalid};
use crate::metrics::cluster::label_name;

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Cache {
    /// The address that the binary cache listens on. The cache is disabled if unset.
    #[serde(deserialize_with = "address")]
    pub(crate) listen: Option<SocketAddr>,
    /// The name of the binary cache's signing key. Defaults to `blixard-<node>`.
    pub(crate) key_name: Option<String>,
    /// A file with the token that clients of the binary cache must send.
    pub(crate) token_file: Option<PathBuf>,
}

fn address<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SocketAddr>, D::Error> {
    let text = String::deserialize(from)?;
    let wrong =
        |_| serde::de::Error::custom(format!("{text:?} is not an IP address and port such as 0.0.0.0:5000"));
    text.parse().map(Some).map_err(wrong)
}

impl Cache {
    pub(super) fn check(&self) -> Result<(), InvalidKey> {
        if let Some(name) = &self.key_name {
            let is_valid = !name.is_empty() && !name.contains(':') && !name.contains(char::is_whitespace);
            let reason = format!("{name:?} must be non-empty, without colons or whitespace");
            ensure(is_valid, "cache.key_name", reason)?;
        }
        ensure_absolute("cache.token_file", self.token_file.as_deref())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Metrics {
    /// The address for `/metrics` and `/targets`. The endpoint is disabled if unset.
    #[serde(deserialize_with = "address")]
    pub(crate) listen: Option<SocketAddr>,
    /// A file with the bearer token that scrapers must send.
    pub(crate) token_file: Option<PathBuf>,
    /// The keys of the VMs' labels that a server exports.
    pub(crate) vm_labels: Vec<String>,
}

pub(super) fn check_metrics(config: &Config) -> Result<(), InvalidKey> {
    ensure_absolute("metrics.token_file", config.metrics.token_file.as_deref())?;
    let mut names = BTreeMap::new();
    for key in &config.metrics.vm_labels {
        let (name, other) = (label_name(key), names.insert(label_name(key), key));
        let reason =
            format!("{:?} and {key:?} would both be exported as `{name}`; remove one", other.unwrap_or(key));
        ensure(other.is_none(), "metrics.vm_labels", reason)?;
    }
    let Some(port) = config.metrics.listen.as_ref().map(SocketAddr::port) else { return Ok(()) };
    ensure(port != 0, "metrics.listen", "port 0 cannot be scraped; use a fixed port such as 9440")?;
    for (key, other) in [
        ("cluster.listen", config.cluster.listen.as_ref().map(NodeAddress::port)),
        ("api.listen", config.api.listen.as_ref().map(NodeAddress::port)),
        ("cache.listen", config.cache.listen.as_ref().map(SocketAddr::port)),
        ("web.listen", config.web.listen.as_ref().map(SocketAddr::port)),
    ] {
        let reason = format!("`{key}` already uses port {port}; choose another port");
        ensure(other != Some(port), "metrics.listen", reason)?;
    }
    Ok(())
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Web {
    /// The address on which a server serves the dashboard over HTTP. The dashboard is disabled if unset.
    #[serde(deserialize_with = "address")]
    pub(crate) listen: Option<SocketAddr>,
    /// The URL that browsers use. Defaults to that of `listen`, which must then be a loopback address.
    #[serde(deserialize_with = "url")]
    pub(crate) url: Option<PublicUrl>,
}

fn url<'de, D: Deserializer<'de>>(from: D) -> Result<Option<PublicUrl>, D::Error> {
    String::deserialize(from)?.parse().map(Some).map_err(serde::de::Error::custom)
}

impl Config {
    /// The listener that new API tokens name, or `None` if this server accepts no tokens. The dashboard ignores a token's
    /// addresses, so without `api.listen` they get its usual port.
    pub(crate) fn token_address(&self) -> Option<NodeAddress> {
        self.api.listen.clone().or_else(|| self.web.listen.and("[::]:7443".parse().ok()))
    }
}

pub(super) fn check_web(config: &Config) -> Result<(), InvalidKey> {
    let Some(listen) = config.web.listen else { return Ok(()) };
    if !config.node.roles.contains(&Role::Server) {
        let reason =
            "only a node with the `server` role serves the dashboard; `blixard ui` works on every node";
        return invalid("web.listen", reason);
    }
    if config.web.url.is_none() && !listen.ip().is_loopback() {
        let reason = "is required unless `web.listen` is a loopback address; set it to the URL that browsers use, such \
                      as https://blixard.example.org";
        return invalid("web.url", reason);
    }
    for (key, port) in [
        ("api.listen", config.api.listen.as_ref().map(NodeAddress::port)),
        ("cluster.listen", config.cluster.listen.as_ref().map(NodeAddress::port)),
        ("cache.listen", config.cache.listen.map(|address| address.port())),
        ("metrics.listen", config.metrics.listen.map(|address| address.port())),
    ] {
        let reason = format!("must have another port than `{key}`, such as 7480");
        ensure(port != Some(listen.port()), "web.listen", reason)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_with_the_same_exported_name_are_rejected() {
        let mut config = Config::default();
        for (key, is_valid) in [("team", true), ("a-b", true), ("a.b", false)] {
            config.metrics.vm_labels.push(key.to_owned());
            assert_eq!(check_metrics(&config).is_ok(), is_valid, "{key}");
        }
    }

    #[test]
    fn unusable_settings_are_rejected_with_their_key() {
        let parse = |text| Config::parse("blixardd.toml".as_ref(), text);
        parse("web.listen = '[::1]:7480'").unwrap();
        parse("web = { listen = '0.0.0.0:7480', url = 'https://example.org/blixard/' }").unwrap();
        for (text, expected) in [
            ("web.listen = '0.0.0.0:7480'", "web.url: is required"),
            ("web.url = 'example.org'", "web.url: \"example.org\" is not a URL"),
            ("web.listen = '127.0.0.1:7443'\napi.listen = '[::]:7443'", "another port than `api.listen`"),
            (
                "web.listen = '127.0.0.1:7480'\nnode.roles = ['host']",
                "web.listen: only a node with the `server` role",
            ),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
