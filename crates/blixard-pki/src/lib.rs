//! Authentication: the cluster's certificate authority (CA), node certificates, join tokens, API tokens, and TLS
//! configuration.
//!
//! This crate does not know who is a member. It asks a [`PeerGate`] at every handshake, and opens no connections
//! itself.
//!
//! ```text
//! Authority ── issues ──▶ node certificate ── with its NodeKey ──▶ Credentials ──▶ MutualTls
//! JoinToken ── contains the CA's fingerprint and the servers' keys ──▶ joining_client: trusts only those servers
//! AccessToken ── contains the key of ApiTls ──▶ api_client: trusts only that key
//! ```

mod api;
mod authority;
mod cluster_key;
mod credentials;
mod files;
mod peer;
mod recovery;
mod tls;
mod token;
mod web;

#[cfg(test)]
mod tests;

pub use api::{AccessToken, AccessTokenError, ApiClientError, ApiTls, ApiTlsError, api_client};
pub use authority::{Authority, AuthorityError, IssueError, Root, RootError, Subject};
pub use cluster_key::{ClusterKey, ClusterKeyError, SshHostKey};
pub use credentials::{Credentials, CredentialsError, NodeKey, SigningRequest};
pub use files::{FileError, KeyFiles};
pub use peer::{PeerCertificateError, PeerIdentity, node_dns_name};
pub use recovery::RecoveryNotice;
pub use tls::{
    HandshakeError, JoinRefusal, JoiningError, MutualTls, PeerGate, PeerRefusal, TlsSetupError,
    connected_peer, is_certificate_revoked, joining_client, unverified_client,
};
pub use token::{JoinToken, JoinTokenError, KeyPin, TokenSecret};
pub use web::{WebCertificate, WebCertificateError, WebKey};
