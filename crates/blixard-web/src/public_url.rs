//! The URL at which browsers reach the dashboard.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use axum::http::Uri;

/// A scheme, a host, and optionally a port and a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicUrl {
    is_https: bool,
    /// In lower case. An IPv6 address is in brackets.
    host: String,
    port: u16,
    /// Empty, or with a leading slash and no trailing one.
    path: String,
}

#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a URL such as https://blixard.example.org, without a user, query or fragment")]
pub struct InvalidUrl(String);

impl FromStr for PublicUrl {
    type Err = InvalidUrl;

    fn from_str(text: &str) -> Result<Self, InvalidUrl> {
        Self::parse(text).ok_or_else(|| InvalidUrl(text.to_owned()))
    }
}

impl From<SocketAddr> for PublicUrl {
    fn from(address: SocketAddr) -> Self {
        let host = if address.is_ipv6() { format!("[{}]", address.ip()) } else { address.ip().to_string() };
        Self { is_https: false, host, port: address.port(), path: String::new() }
    }
}

impl fmt::Display for PublicUrl {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}://{}:{}{}/", self.scheme(), self.host, self.port, self.path)
    }
}

impl PublicUrl {
    fn parse(text: &str) -> Option<Self> {
        // These characters need no escaping in a cookie or a redirect.
        let is_plain = text.chars().all(|char| char.is_ascii_alphanumeric() || "-._~/:[]".contains(char));
        if !is_plain {
            return None;
        }
        let uri: Uri = text.parse().ok()?;
        let (is_https, default_port) = match uri.scheme_str()? {
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return None,
        };
        let (authority, path) = (uri.authority()?, uri.path().trim_end_matches('/'));
        let port =
            if authority.as_str() == authority.host() { default_port } else { authority.port_u16()? };
        let is_normal = path.split('/').skip(1).all(|segment| !["", ".", ".."].contains(&segment));
        let host = authority.host().to_ascii_lowercase();
        (is_normal && !host.is_empty()).then(|| Self { is_https, host, port, path: path.to_owned() })
    }

    fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    pub(crate) fn is_https(&self) -> bool {
        self.is_https
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    pub(crate) fn below(self, segment: &str) -> Self {
        Self { path: format!("{}/{segment}", self.path), ..self }
    }

    fn is_loopback(&self) -> bool {
        let address = self.host.trim_matches(['[', ']']).parse::<IpAddr>();
        self.host == "localhost" || address.is_ok_and(|address| address.is_loopback())
    }

    /// The origin of the pages that a request with this `Host` header gets, or `None` if the host is a foreign one.
    pub(crate) fn origin_for(&self, host: &str) -> Option<Self> {
        let named = Self::parse(&format!("{}://{host}", self.scheme())).filter(|url| url.path.is_empty())?;
        if self.is_loopback() && named.is_loopback() {
            // An SSH tunnel may use another local port.
            return Some(named);
        }
        // Reverse proxies often leave the port out.
        (named.host == self.host).then_some(Self { port: self.port, ..named })
    }
}
