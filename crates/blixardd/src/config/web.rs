//! `[web]`: settings of the dashboard.

use std::net::SocketAddr;

use blixard_core::model::Role;
use blixard_model::NodeAddress;
use blixard_web::PublicUrl;
use serde::{Deserialize, Deserializer};

use super::{Config, InvalidKey, ensure, invalid};

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Web {
    /// The address on which a server serves the dashboard over HTTP. The dashboard is disabled if unset.
    #[serde(deserialize_with = "super::cache::address")]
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

pub(super) fn check(config: &Config) -> Result<(), InvalidKey> {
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
