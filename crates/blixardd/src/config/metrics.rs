//! `[metrics]`: settings of the Prometheus endpoint.

use std::net::SocketAddr;
use std::path::PathBuf;

use blixard_types::NodeAddress;
use serde::Deserialize;

use super::Config;

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Metrics {
    /// The address for `/metrics` and `/targets`. The endpoint is disabled if unset.
    #[serde(deserialize_with = "super::cache::address")]
    pub(crate) listen: Option<SocketAddr>,
    /// A file with the bearer token that scrapers must send.
    pub(crate) token_file: Option<PathBuf>,
}

/// Returns the first invalid key of `[metrics]` and the reason.
pub(super) fn problem(config: &Config) -> Option<(&'static str, String)> {
    if let Some(file) = config.metrics.token_file.as_ref().filter(|file| !file.is_absolute()) {
        return Some(("metrics.token_file", format!("{} is not an absolute path", file.display())));
    }
    let port = config.metrics.listen?.port();
    if port == 0 {
        return Some((
            "metrics.listen",
            "port 0 cannot be scraped; use a fixed port such as 9440".to_owned(),
        ));
    }
    let others = [
        ("cluster.listen", config.cluster.listen.as_ref().map(NodeAddress::port)),
        ("api.listen", config.api.listen.as_ref().map(NodeAddress::port)),
        ("cache.listen", config.cache.listen.as_ref().map(SocketAddr::port)),
        ("web.listen", config.web.listen.as_ref().map(SocketAddr::port)),
    ];
    let (key, _) = others.into_iter().find(|(_, other)| *other == Some(port))?;
    Some(("metrics.listen", format!("`{key}` already uses port {port}; choose another port")))
}
