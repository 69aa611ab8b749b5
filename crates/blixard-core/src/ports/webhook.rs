//! Requests to the receivers of notifications and heartbeats.

use async_trait::async_trait;

use crate::notify::message::Message;

/// Each text has the cause and a fix, and no part of the URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WebhookError {
    #[error("the secret is not one URL that begins with https:// or http://")]
    InvalidUrl,
    #[error("the receiver redirects (HTTP {0}); put the final URL into the secret")]
    Redirect(u16),
    #[error("the receiver rejected the credential in the URL (HTTP {0}); replace the secret")]
    Credential(u16),
    #[error("the receiver does not know the URL (HTTP {0}); replace the secret")]
    UnknownUrl(u16),
    #[error("the receiver rejected the message (HTTP {0}); check `format`")]
    Format(u16),
    #[error("the receiver responded with HTTP {0}; check its logs")]
    Status(u16),
    #[error("the receiver's host name does not resolve; check the URL in the secret")]
    Unresolved,
    #[error("cannot connect to the receiver; check that it runs, and that the servers can reach it")]
    Unreachable,
    #[error("the receiver did not respond within 10 s; check that it runs")]
    Timeout,
    #[error("cannot verify the receiver's TLS certificate; check the servers' certificate authorities")]
    Certificate,
    #[error("the request failed with exit code {code} of curl (HTTP {status}); see `man curl`")]
    Other { code: i32, status: u16 },
    #[error("curl is not installed; install the package curl on every server")]
    NotInstalled,
    #[error("cannot run curl: {reason}")]
    Program { reason: String },
}

#[async_trait]
pub trait Webhook: Send + Sync + 'static {
    /// Posts the message, or gets the URL if there is none. It succeeds on a status of 2xx, and ends within 15 s.
    async fn send(&self, url: &str, message: Option<&Message>) -> Result<(), WebhookError>;
}
