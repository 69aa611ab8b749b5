//! `[web]`: settings of the dashboard.

use std::net::SocketAddr;

use serde::Deserialize;

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Web {
    /// The address on which a server serves the dashboard over HTTP. The dashboard is disabled if unset.
    #[serde(deserialize_with = "super::cache::address")]
    pub(crate) listen: Option<SocketAddr>,
}
