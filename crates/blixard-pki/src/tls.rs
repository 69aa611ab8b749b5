//! Mutual TLS between nodes.
//!
//! Both sides present a certificate from the cluster's CA, and ask a [`PeerGate`] whether the other is still a member.
//! The client also verifies that it reached the intended node.
//!
//! Only TLS 1.3 is supported. Session resumption is disabled, because it would bypass that membership check.

pub(crate) mod signatures;
mod verify;

use std::fmt;
use std::sync::Arc;

use blixard_model::{ClusterId, NodeId, Sha256Hash};
use parking_lot::RwLock;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{AlertDescription, CertificateError, ClientConfig, ServerConfig, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use crate::authority::Root;
use crate::credentials::Credentials;
use crate::peer::{PeerIdentity, node_dns_name};
use crate::token::KeyPin;

/// The protocol that TLS connections negotiate with ALPN: HTTP/2.
const PROTOCOL: &[u8] = b"h2";

/// Authorises a node that presented a valid certificate. Called at every handshake.
pub trait PeerGate: fmt::Debug + Send + Sync + 'static {
    /// Checks that the node may connect. Fails if the node was removed or its certificate was replaced.
    fn admits(&self, peer: &PeerIdentity) -> Result<(), PeerRefusal>;

    /// Whether this certificate is known to belong to a member. Only such a certificate is accepted outside its
    /// validity period, because a node that was offline or had a wrong clock must connect to renew it.
    fn counts(&self, peer: &PeerIdentity) -> bool;
}

/// Why a peer is rejected although the cluster's CA signed its certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerRefusal {
    #[error("the certificate belongs to another cluster ({0})")]
    OtherCluster(ClusterId),
    #[error("node {0} was removed from the cluster")]
    Removed(NodeId),
    #[error("the certificate of node {0} was replaced")]
    Replaced(NodeId),
}

/// Why a joining machine does not reveal its token to a node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinRefusal {
    #[error("node {0} is not a server")]
    NotServer(NodeId),
    #[error("the join token does not list the key of node {0}; create a new token")]
    NotPinned(NodeId),
}

/// Why TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TlsSetupError {
    /// The CA certificate cannot be used as a trust anchor.
    #[error("the CA certificate is invalid")]
    Root(#[source] rustls::Error),
    #[error("cannot set up the verification of peers with the CA certificate")]
    Verifier(#[source] rustls::server::VerifierBuilderError),
    #[error("cannot configure TLS")]
    Settings(#[source] rustls::Error),
}

/// Why a TLS handshake with another node failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error("the TLS handshake failed")]
    Failed(#[source] std::io::Error),
    /// The peer's certificate names no node. This cannot happen after successful verification.
    #[error("the peer's certificate does not identify a node of the cluster")]
    Certificate(#[source] crate::peer::PeerCertificateError),
    /// The node's name is not a valid DNS name. This cannot happen, because Blixard generates the name.
    #[error("node {0} has no valid DNS name")]
    Name(NodeId),
}

impl HandshakeError {
    /// Whether the peer's certificate comes from a CA that this node does not trust.
    pub fn is_unknown_issuer(&self) -> bool {
        let Self::Failed(error) = self else { return false };
        matches!(
            rustls_cause(error),
            Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer))
        )
    }
}

/// A node's TLS client and server.
#[derive(Clone)]
pub struct MutualTls {
    presented: Arc<CurrentCertificate>,
    checks: verify::Checks,
    trust: Arc<watch::Sender<Trust>>,
}

/// The trusted CAs, and the TLS configuration that accepts their certificates.
struct Trust {
    roots: Vec<Root>,
    server: TlsAcceptor,
    client: TlsConnector,
}

impl Trust {
    fn new(
        roots: Vec<Root>,
        presented: &Arc<CurrentCertificate>,
        checks: &verify::Checks,
    ) -> Result<Self, TlsSetupError> {
        let client = builder_of_clients()?
            .dangerous()
            .with_custom_certificate_verifier(verify::servers(&roots, checks.clone())?)
            .with_client_cert_resolver(Arc::clone(presented) as Arc<dyn ResolvesClientCert>);
        let server = ServerConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_protocol_versions(&[&TLS13])
            .map_err(TlsSetupError::Settings)?
            .with_client_cert_verifier(verify::clients(&roots, checks.clone())?)
            .with_cert_resolver(Arc::clone(presented) as Arc<dyn ResolvesServerCert>);
        Ok(Self { roots, server: acceptor(server), client: connector(client) })
    }
}

impl MutualTls {
    /// Creates the client and server configuration.
    pub fn new(
        root: &Root,
        credentials: &Credentials,
        gate: Arc<dyn PeerGate>,
    ) -> Result<Self, TlsSetupError> {
        let cluster = credentials.identity().cluster;
        let presented = Arc::new(CurrentCertificate(RwLock::new(Arc::clone(&credentials.certified))));
        let checks = verify::Checks { cluster, gate };
        let trust = Arc::new(watch::Sender::new(Trust::new(vec![root.clone()], &presented, &checks)?));
        Ok(Self { presented, checks, trust })
    }

    /// Trusts exactly these CAs from now on. Fails if there is no CA certificate, or one is invalid.
    pub fn set_roots(&self, roots: Vec<Root>) -> Result<(), TlsSetupError> {
        self.trust.send_replace(Trust::new(roots, &self.presented, &self.checks)?);
        Ok(())
    }

    /// Completes when the CA of a connected peer is no longer trusted. The connection must then be closed.
    pub fn distrusted(&self, peer: PeerIdentity) -> impl Future<Output = ()> + Send + use<> {
        let trust = Arc::clone(&self.trust);
        async move {
            let is_retired = |trust: &Trust| !trust.roots.iter().any(|root| root.has_issued(&peer));
            // Waiting for a change of the trusted CAs cannot fail, because this future keeps the channel's sender
            // alive.
            let _ = trust.subscribe().wait_for(is_retired).await;
        }
    }

    /// Uses this certificate for all later TLS handshakes.
    pub fn replace(&self, credentials: &Credentials) {
        *self.presented.0.write() = Arc::clone(&credentials.certified);
    }

    /// Accepts a connection. A peer without a certificate has no identity, and may only join.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> Result<(server::TlsStream<S>, Option<PeerIdentity>), HandshakeError> {
        let server = self.trust.borrow().server.clone();
        let stream = server.accept(stream).await.map_err(HandshakeError::Failed)?;
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let peer = presented.map(PeerIdentity::of).transpose().map_err(HandshakeError::Certificate)?;
        Ok((stream, peer))
    }

    /// Connects to `node` and verifies its identity. Fails if another node responds, or the peer rejects this node.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        node: NodeId,
    ) -> Result<client::TlsStream<S>, HandshakeError> {
        let name = ServerName::try_from(node_dns_name(node, self.checks.cluster));
        let name = name.map_err(|_| HandshakeError::Name(node))?;
        let client = self.trust.borrow().client.clone();
        client.connect(name, stream).await.map_err(HandshakeError::Failed)
    }
}

/// The identity of the node that [`MutualTls::connect`] has connected to.
pub fn connected_peer<S>(stream: &client::TlsStream<S>) -> Option<PeerIdentity> {
    PeerIdentity::of(stream.get_ref().1.peer_certificates()?.first()?).ok()
}

impl fmt::Debug for MutualTls {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "MutualTls({})", self.checks.cluster)
    }
}

/// Whether a connection error means that the peer considers this node's certificate revoked.
pub fn is_certificate_revoked(error: &std::io::Error) -> bool {
    matches!(rustls_cause(error), Some(rustls::Error::AlertReceived(AlertDescription::CertificateRevoked)))
}

/// Connects without a client certificate, for a joining machine that has only a token. Accepts a server of the CA with
/// this fingerprint, if the hash of its public key is in `pins`. Tokens from older servers have no pins, and accept any
/// server.
pub async fn joining_client<S: AsyncRead + AsyncWrite + Unpin>(
    fingerprint: Sha256Hash,
    pins: &[KeyPin],
    stream: S,
) -> Result<client::TlsStream<S>, JoiningError> {
    anonymous_client(Arc::new(verify::TokenServer { fingerprint, pins: pins.to_vec() }), stream).await
}

/// Connects to any machine, without a client certificate. The request must have no secret, and the response must
/// authenticate itself, as a [`RecoveryNotice`](crate::RecoveryNotice) does.
pub async fn unverified_client<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
) -> Result<client::TlsStream<S>, JoiningError> {
    anonymous_client(Arc::new(verify::AnyServer), stream).await
}

async fn anonymous_client<S: AsyncRead + AsyncWrite + Unpin>(
    verifier: Arc<dyn ServerCertVerifier>,
    stream: S,
) -> Result<client::TlsStream<S>, JoiningError> {
    let client =
        builder_of_clients()?.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
    // rustls requires a server name, but no verifier reads it.
    let name = ServerName::try_from("blixard").map_err(|_| HandshakeError::Name(NodeId(0)))?;
    let connected = connector(client).connect(name, stream).await;
    connected.map_err(|error| join_refusal(&error).map_or(HandshakeError::Failed(error).into(), Into::into))
}

fn join_refusal(error: &std::io::Error) -> Option<JoinRefusal> {
    match rustls_cause(error)? {
        rustls::Error::InvalidCertificate(CertificateError::Other(other)) => other.0.downcast_ref().cloned(),
        _ => None,
    }
}

pub(crate) fn rustls_cause(error: &std::io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Why a joining machine cannot connect to a server.
#[derive(Debug, thiserror::Error)]
pub enum JoiningError {
    #[error(transparent)]
    Setup(#[from] TlsSetupError),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error(transparent)]
    Refused(#[from] JoinRefusal),
}

pub(crate) fn builder_of_clients()
-> Result<rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier>, TlsSetupError> {
    ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_protocol_versions(&[&TLS13])
        .map_err(TlsSetupError::Settings)
}

pub(crate) fn connector(mut config: ClientConfig) -> TlsConnector {
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    config.resumption = Resumption::disabled();
    TlsConnector::from(Arc::new(config))
}

pub(crate) fn acceptor(mut config: ServerConfig) -> TlsAcceptor {
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    TlsAcceptor::from(Arc::new(config))
}

/// The certificate that this node currently presents.
#[derive(Debug)]
struct CurrentCertificate(RwLock<Arc<CertifiedKey>>);

impl ResolvesServerCert for CurrentCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.read()))
    }
}

impl ResolvesClientCert for CurrentCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.read()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The algorithms of every TLS configuration.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but it builds without cmake")]
pub(crate) fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
