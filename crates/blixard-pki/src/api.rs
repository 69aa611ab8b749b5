//! API tokens, and the TLS of the listener that accepts them.
//!
//! The format of a token is `blx1.<secret>.<pin>.<address>[,<address>…]`. The secret authenticates the user, the pin
//! authenticates the cluster, and the addresses locate its servers. Secret and pin are base64url without padding.
//!
//! All servers derive the listener's keys from one seed. A token therefore survives the rotation of the CA and the
//! replacement of servers.

mod certificates;

use std::str::FromStr;
use std::sync::Arc;
use std::{fmt, io};

use blixard_model::{NodeAddress, Sha256Hash};
use data_encoding::BASE64URL_NOPAD;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::version::TLS13;
use rustls::{CertificateError, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, client, server};

use self::certificates::Certificates;
use crate::tls::signatures::verifies_signatures;
use crate::tls::{TlsSetupError, acceptor, builder_of_clients, connector, crypto_provider, rustls_cause};
use crate::token::{KeyPin, TokenSecret, decode, trimmed};

pub(crate) use certificates::P256Key;

/// Prefix hashed with every API token secret, so that the secret of a join token never has the same hash.
const HASH_DOMAIN: &[u8] = b"blixard-api-token-v1\0";
/// The name in the listener's certificate.
const SERVER_NAME: &str = "blixard";

/// The token with which a client finds a cluster, authenticates it, and acts as a user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessToken {
    pub secret: TokenSecret,
    /// The hash of the public key of the API listeners.
    pub pin: KeyPin,
    /// The API listeners that a client tries, in order.
    pub addresses: Vec<NodeAddress>,
}

impl AccessToken {
    /// The start of every API token. The secret follows it.
    pub const PREFIX: &str = "blx1.";

    /// The hash that identifies the token in the cluster state. It does not depend on the addresses.
    pub fn hash(&self) -> Sha256Hash {
        Sha256Hash::of(&[HASH_DOMAIN, &self.secret.0].concat())
    }
}

/// Why an API token is invalid. The messages do not quote it, because it is a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AccessTokenError {
    #[error("this is a join token, not an API token")]
    JoinToken,
    #[error("an API token must begin with `blx1.`")]
    Prefix,
    #[error("the API token is incomplete")]
    Incomplete,
    /// A part of the token has the wrong length or encoding.
    #[error("the {part} in the API token is damaged")]
    Damaged { part: &'static str },
}

impl FromStr for AccessToken {
    type Err = AccessTokenError;

    fn from_str(text: &str) -> Result<Self, AccessTokenError> {
        let text = trimmed(text);
        if text.starts_with("blixard1.") {
            return Err(AccessTokenError::JoinToken);
        }
        let mut parts = text.strip_prefix(Self::PREFIX).ok_or(AccessTokenError::Prefix)?.splitn(3, '.');
        let mut part = || parts.next().filter(|part| !part.is_empty()).ok_or(AccessTokenError::Incomplete);
        let (secret, pin, addresses) = (part()?, part()?, part()?);
        let addresses: Result<_, _> = addresses.split(',').map(str::parse).collect();
        Ok(Self {
            secret: decode(secret).map(TokenSecret).ok_or(AccessTokenError::Damaged { part: "secret" })?,
            pin: decode(pin).map(KeyPin).ok_or(AccessTokenError::Damaged { part: "server key" })?,
            addresses: addresses.map_err(|_| AccessTokenError::Damaged { part: "address list" })?,
        })
    }
}

impl fmt::Display for AccessToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses: Vec<_> = self.addresses.iter().map(NodeAddress::as_str).collect();
        let (secret, pin) = (BASE64URL_NOPAD.encode(&self.secret.0), BASE64URL_NOPAD.encode(&self.pin.0));
        write!(out, "{}{secret}.{pin}.{}", Self::PREFIX, addresses.join(","))
    }
}

/// The TLS server of the API listener. Its self-signed certificates depend only on the seed.
#[derive(Clone)]
pub struct ApiTls {
    acceptor: TlsAcceptor,
    pin: KeyPin,
    certificate_pem: String,
}

/// Why the TLS server of the API listener cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum ApiTlsError {
    #[error("cannot create the certificate of the API listener")]
    Certificate(#[from] rcgen::Error),
    #[error("cannot derive the P-256 key of the API listener")]
    P256,
    #[error("cannot configure TLS for the API listener")]
    Settings(#[from] rustls::Error),
}

impl ApiTls {
    /// Creates the keys and the certificates from `ClusterKey::derive("api-tls")`.
    pub fn new(seed: [u8; 32]) -> Result<Self, ApiTlsError> {
        let certificates = Certificates::new(&seed)?;
        let (pin, certificate_pem) = (pin_of(certificates.pinned()?)?, certificates.pem());
        let config = ServerConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_protocol_versions(&[&TLS13])?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(certificates));
        Ok(Self { acceptor: acceptor(config), pin, certificate_pem })
    }

    pub const fn pin(&self) -> KeyPin {
        self.pin
    }

    /// The Ed25519 certificate and then the P-256 one, for clients that cannot pin a key.
    pub fn certificate_pem(&self) -> String {
        self.certificate_pem.clone()
    }

    /// Performs the server's side of a handshake.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<server::TlsStream<S>> {
        self.acceptor.accept(stream).await
    }
}

impl fmt::Debug for ApiTls {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "ApiTls({:?})", self.pin)
    }
}

fn pin_of(certificate: &CertificateDer<'_>) -> Result<KeyPin, rustls::Error> {
    let key = ParsedCertificate::try_from(certificate)?.subject_public_key_info();
    Ok(KeyPin::of(Sha256Hash::of(&key)))
}

/// Why a client cannot connect to an API listener.
#[derive(Debug, thiserror::Error)]
pub enum ApiClientError {
    /// The server belongs to another cluster, has rotated its key, or is not an API listener.
    #[error("the server's key does not match the token")]
    WrongKey,
    #[error("the TLS handshake failed")]
    Handshake(#[source] io::Error),
    #[error(transparent)]
    Setup(#[from] TlsSetupError),
}

/// Performs the client's side of a handshake, and accepts only the pinned key.
pub async fn api_client<S: AsyncRead + AsyncWrite + Unpin>(
    pin: KeyPin,
    stream: S,
) -> Result<client::TlsStream<S>, ApiClientError> {
    let config = builder_of_clients()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinnedKey(pin)))
        .with_no_client_auth();
    let name = ServerName::try_from(SERVER_NAME);
    let name = name.map_err(|error| ApiClientError::Handshake(io::Error::other(error)))?;
    connector(config).connect(name, stream).await.map_err(|error| match rustls_cause(&error) {
        Some(rustls::Error::InvalidCertificate(_)) => ApiClientError::WrongKey,
        _ => ApiClientError::Handshake(error),
    })
}

/// Accepts a certificate by its public key. The signature of the handshake proves that the server has the private key.
#[derive(Debug)]
struct PinnedKey(KeyPin);

impl ServerCertVerifier for PinnedKey {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if pin_of(end_entity)? == self.0 {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::UnknownIssuer.into())
        }
    }

    verifies_signatures!();
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn token() -> AccessToken {
        let addresses = ["alpha.example.org:7443", "[2001:db8::1]:7443"].map(|text| text.parse().unwrap());
        AccessToken { secret: TokenSecret([7; 32]), pin: KeyPin([9; 16]), addresses: addresses.into() }
    }

    #[test]
    fn token_survives_bom_crlf_and_quotes() {
        let text = token().to_string();
        for edited in [text.clone(), format!("\u{feff}\"{text}\"\r\n"), format!(" '{text}'\n")] {
            assert_eq!(edited.parse(), Ok(token()));
        }
    }

    #[test]
    fn damaged_token_is_rejected() {
        let text = token().to_string();
        for (damaged, expected) in [
            (String::new(), AccessTokenError::Prefix),
            (text.replace("blx1", "blixard1"), AccessTokenError::JoinToken),
            (text[..60].to_owned(), AccessTokenError::Incomplete),
            (text.replacen("Bwc", "", 1), AccessTokenError::Damaged { part: "secret" }),
            (text.replacen("CQk", "", 1), AccessTokenError::Damaged { part: "server key" }),
            (format!("{text}\n{text}"), AccessTokenError::Damaged { part: "address list" }),
        ] {
            assert_eq!(damaged.parse::<AccessToken>(), Err(expected));
        }
    }

    #[test]
    fn hash_differs_from_join_token_hash() {
        assert_ne!(token().hash(), token().secret.hash());
        assert_eq!(token().hash(), AccessToken { addresses: Vec::new(), ..token() }.hash());
    }

    #[test]
    fn certificate_depends_only_on_seed() {
        let [first, second, other] = [1, 1, 2].map(|byte| ApiTls::new([byte; 32]).unwrap());
        assert_eq!((first.pin(), first.certificate_pem()), (second.pin(), second.certificate_pem()));
        assert_ne!(first.pin(), other.pin());
    }

    #[tokio::test]
    async fn client_accepts_only_the_pinned_key() {
        let (server, other) = (ApiTls::new([1; 32]).unwrap(), ApiTls::new([2; 32]).unwrap());
        let handshake = async |pin| {
            let (ours, theirs) = tokio::io::duplex(1 << 16);
            tokio::join!(api_client(pin, ours), server.accept(theirs)).0
        };
        let stream = handshake(server.pin()).await.unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(b"h2".as_slice()));
        assert_matches!(handshake(other.pin()).await, Err(ApiClientError::WrongKey));
    }
}
