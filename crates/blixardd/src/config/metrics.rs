//! `[metrics]`: settings of the Prometheus endpoint.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use blixard_model::NodeAddress;
use serde::Deserialize;

use super::{Config, InvalidKey, ensure, ensure_absolute};
use crate::metrics::cluster::label_name;

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Metrics {
    /// The address for `/metrics` and `/targets`. The endpoint is disabled if unset.
    #[serde(deserialize_with = "super::cache::address")]
    pub(crate) listen: Option<SocketAddr>,
    /// A file with the bearer token that scrapers must send.
    pub(crate) token_file: Option<PathBuf>,
    /// The keys of the VMs' labels that a server exports.
    pub(crate) vm_labels: Vec<String>,
}

pub(super) fn check(config: &Config) -> Result<(), InvalidKey> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_with_the_same_exported_name_are_rejected() {
        let mut config = Config::default();
        for (key, is_valid) in [("team", true), ("a-b", true), ("a.b", false)] {
            config.metrics.vm_labels.push(key.to_owned());
            assert_eq!(check(&config).is_ok(), is_valid, "{key}");
        }
    }
}
