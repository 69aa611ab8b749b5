//! `[tracing]`: settings of the export of traces.

use serde::Deserialize;
use tonic::transport::Uri;

use super::{InvalidKey, excerpt};

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Tracing {
    /// The OTLP/gRPC collector, as `http://HOST:PORT`. Without it, nothing is exported.
    pub(crate) endpoint: Option<String>,
}

impl Tracing {
    pub(super) fn check(&self) -> Result<(), InvalidKey> {
        let Some(endpoint) = &self.endpoint else { return Ok(()) };
        parse(endpoint).map(drop).map_err(|reason| InvalidKey { key: "tracing.endpoint", reason })
    }

    /// The collector of a validated configuration.
    pub(crate) fn collector(&self) -> Option<Uri> {
        parse(self.endpoint.as_ref()?).ok()
    }
}

fn parse(text: &str) -> Result<Uri, String> {
    const FIX: &str = "use the URL of an OTLP/gRPC collector, such as \"http://127.0.0.1:4317\"";
    // This message does not quote the value, which may contain a password.
    if text.contains('@') {
        return Err(format!("credentials are not supported; {FIX}"));
    }
    let invalid = |problem: &str| format!("`{}` {problem}; {FIX}", excerpt::quote(text));
    let uri: Uri = text.parse().map_err(|_| invalid("is not a URL"))?;
    let problem = match uri.scheme_str() {
        Some("https") => "needs TLS, which is not supported",
        Some("http") if uri.host().is_none_or(str::is_empty) => "has no host",
        Some("http") if uri.port_u16().is_none_or(|port| port == 0) => "has no valid port",
        Some("http") if uri.path() != "/" || text.contains(['?', '#']) => {
            "has a path, which only OTLP/HTTP uses"
        }
        Some("http") => return Ok(uri),
        _ => "does not start with http://",
    };
    Err(invalid(problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(endpoint: &str) -> Tracing {
        Tracing { endpoint: Some(endpoint.to_owned()) }
    }

    #[test]
    fn only_configured_collector_is_used() {
        assert_eq!((Tracing::default().check(), Tracing::default().collector()), (Ok(()), None));
        for valid in ["http://127.0.0.1:4317", "http://[::1]:4317/", "http://otel.example.org:4317"] {
            assert_eq!((with(valid).check(), with(valid).collector()), (Ok(()), valid.parse().ok()));
        }
    }

    #[test]
    fn invalid_endpoint_names_its_problem() {
        for (endpoint, expected) in [
            ("", "is not a URL"),
            ("localhost:4317", "does not start with http://"),
            ("https://localhost:4317", "needs TLS"),
            ("http://:4317", "has no host"),
            ("http://localhost", "has no valid port"),
            ("http://localhost:0", "has no valid port"),
            ("http://localhost:4318/v1/traces", "has a path"),
            ("http://user:secret@localhost:4317", "credentials are not supported"),
        ] {
            let reason = with(endpoint).check().unwrap_err().reason;
            assert!(reason.contains(expected) && !reason.contains("secret"), "{endpoint}: {reason}");
        }
    }
}
