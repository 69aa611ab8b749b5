//! The access log: the lines that the proxy writes to the journal, and their meaning.

use blixard_model::{Domain, TenantName};

use crate::time::UnixMillis;

/// `%HPO` is the path without its query. The fields that a client chooses come last.
pub(super) const RULES: &str = r#"  log stdout len 1024 format raw daemon
  log-format "%[var(txn.owner)] %ST %Ta %B %ts %[var(txn.cause,-)] %s %ci %HM %[var(txn.host)] %HPO"
  http-request set-log-level silent unless { var(txn.owner) -m found }
"#;

/// The first word of a line. A tenant that takes a domain over thus sees none of its earlier requests.
pub fn owner(tenant: &TenantName, domain: &Domain) -> String {
    format!("{tenant}@{domain}")
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedRequest {
    pub at: UnixMillis,
    /// 0 if the client left before the response.
    pub status: u16,
    pub duration_ms: u64,
    pub bytes: u64,
    /// Why the status is 5xx, or why the response is incomplete.
    pub cause: Option<&'static str>,
    /// The name of the instance, without its tenant.
    pub replica: Option<String>,
    pub client: String,
    pub method: String,
    pub host: String,
    pub path: String,
}

impl LoggedRequest {
    /// `None` unless the line is a request for `owner`.
    pub fn parse(owner: &str, at: UnixMillis, line: &str) -> Option<Self> {
        let words: Vec<_> = line.strip_prefix(owner)?.strip_prefix(' ')?.splitn(10, ' ').collect();
        let [status, duration, bytes, end, note, server, client, method, host, path] = *words else {
            return None;
        };
        let status = status.parse().unwrap_or(0);
        let replica = Some(server).filter(|name| !name.starts_with('<'));
        // See "Stream state at disconnection" in HAProxy's manual.
        let cause = match end.as_bytes() {
            _ if note == "sign-in" => Some("the sign-in is not available"),
            [b'C' | b'c', ..] => Some("the client has left"),
            b"SC" if replica.is_none() => Some("no replica is healthy"),
            b"SC" => Some("the guest refused the connection, or its TLS handshake failed"),
            b"sC" => Some("the guest cannot be reached"),
            [b's', ..] => Some("the guest took too long"),
            [b'S', ..] => Some("the guest closed the connection"),
            b"PH" => Some("the response is invalid, or its headers are too large; check `speaks`"),
            _ if status < 500 => None,
            b"--" => Some("the guest sent this status"),
            _ => Some("the proxy has failed"),
        };
        let [client, method, host, path] = [client, method, host, path].map(str::to_owned);
        let duration_ms = duration.parse().unwrap_or(0);
        let bytes = bytes.parse().ok()?;
        Some(Self {
            at,
            status,
            duration_ms,
            bytes,
            cause,
            replica: replica.map(str::to_owned),
            client,
            method,
            host,
            path,
        })
    }
}
