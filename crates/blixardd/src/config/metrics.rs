//! `[metrics]`: settings of the Prometheus endpoint.

use std::net::SocketAddr;
use std::path::PathBuf;

use blixard_types::NodeAddress;
use serde::Deserialize;

use super::{Config, InvalidKey, ensure, ensure_absolute};

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Metrics {
    /// The address for `/metrics` and `/targets`. The endpoint is disabled if unset.
    #[serde(deserialize_with = "super::cache::address")]
    pub(crate) listen: Option<SocketAddr>,
    /// A file with the bearer token that scrapers must send.
    pub(crate) token_file: Option<PathBuf>,
}

pub(super) fn check(config: &Config) -> Result<(), InvalidKey> {
    ensure_absolute("metrics.token_file", config.metrics.token_file.as_deref())?;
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
