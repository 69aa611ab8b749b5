//! A node's private key and certificate.

use std::fmt;
use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair, PKCS_ED25519};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;

use crate::authority::Root;
use crate::peer::{PeerCertificateError, PeerIdentity};
use crate::tls::crypto_provider;

/// A node's private key (Ed25519). It never leaves the node.
pub struct NodeKey(pub(crate) KeyPair);

/// A certificate signing request (PKCS #10, DER), which proves possession of the key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SigningRequest(pub Vec<u8>);

/// Why a key or a certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error("cannot generate or parse the node's TLS key")]
    Key(#[source] rcgen::Error),
    #[error("cannot create the certificate signing request")]
    Request(#[source] rcgen::Error),
    #[error("the node certificate is invalid")]
    Certificate(#[source] PeerCertificateError),
    #[error("the node certificate does not match the key")]
    Mismatch(#[source] rustls::Error),
}

impl NodeKey {
    /// Generates a key.
    pub fn generate() -> Result<Self, CredentialsError> {
        KeyPair::generate_for(&PKCS_ED25519).map(Self).map_err(CredentialsError::Key)
    }

    pub(crate) fn from_pem(pem: &str) -> Result<Self, CredentialsError> {
        KeyPair::from_pem(pem).map(Self).map_err(CredentialsError::Key)
    }

    /// Creates a signing request. It has no subject, because the CA decides that.
    pub fn signing_request(&self) -> Result<SigningRequest, CredentialsError> {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name = rcgen::DistinguishedName::new();
        let request = parameters.serialize_request(&self.0).map_err(CredentialsError::Request)?;
        Ok(SigningRequest(request.der().to_vec()))
    }

    fn private(&self) -> PrivateKeyDer<'static> {
        PrivatePkcs8KeyDer::from(self.0.serialize_der()).into()
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("NodeKey")
    }
}

/// A key and its certificate chain. The chain includes the CA certificate, so that a joining machine, which knows only
/// the fingerprint, can verify it.
#[derive(Debug, Clone)]
pub struct Credentials {
    pub(crate) certified: Arc<CertifiedKey>,
    identity: PeerIdentity,
}

impl Credentials {
    /// Combines a key, its certificate and the CA certificate. Fails if the certificate is invalid, names no node, or
    /// belongs to another key.
    pub fn new(key: &NodeKey, certificate: &[u8], root: &Root) -> Result<Self, CredentialsError> {
        let certificate = CertificateDer::from(certificate.to_vec());
        let identity = PeerIdentity::of(&certificate).map_err(CredentialsError::Certificate)?;
        let chain = vec![certificate, root.certificate().clone()];
        let certified = CertifiedKey::from_der(chain, key.private(), &crypto_provider());
        let certified = Arc::new(certified.map_err(CredentialsError::Mismatch)?);
        Ok(Self { certified, identity })
    }

    /// The node identity in the certificate.
    pub fn identity(&self) -> PeerIdentity {
        self.identity
    }
}
