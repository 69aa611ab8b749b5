//! `[cache]`: settings of the binary cache from which ordinary Nix clients can download this node's store paths.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Deserializer};

use super::{InvalidKey, ensure_absolute, invalid};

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

pub(super) fn address<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SocketAddr>, D::Error> {
    let text = String::deserialize(from)?;
    let wrong =
        |_| serde::de::Error::custom(format!("{text:?} is not an IP address and port such as 0.0.0.0:5000"));
    text.parse().map(Some).map_err(wrong)
}

impl Cache {
    pub(super) fn check(&self) -> Result<(), InvalidKey> {
        if let Some(name) = &self.key_name
            && (name.is_empty() || name.contains(':') || name.contains(char::is_whitespace))
        {
            return invalid(
                "cache.key_name",
                format!("{name:?} must be non-empty, without colons or whitespace"),
            );
        }
        ensure_absolute("cache.token_file", self.token_file.as_deref())
    }
}
