//! The two self-signed certificates of the API listener, and the choice between them.
//!
//! Tokens pin the Ed25519 key. The P-256 key is for clients that offer no Ed25519, such as the gRPC libraries that use
//! BoringSSL. Those compare a self-signed certificate with the trusted one byte for byte, so both are deterministic.

use std::sync::Arc;

use p256::ecdsa::signature::Signer as _;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, PKCS_ED25519};
use rustls::SignatureScheme;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::{ApiTlsError, SERVER_NAME};
use crate::cluster_key::mac;
use crate::tls::crypto_provider;

/// The PKCS #8 encoding of an Ed25519 key, up to its seed (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
/// The encoding of a P-256 key (RFC 5915, section 3), up to its scalar, and from there to its uncompressed point.
const SEC1_PREFIX: [u8; 7] = [0x30, 0x77, 2, 1, 1, 4, 32];
const SEC1_INFIX: [u8; 17] = [0xa0, 10, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7, 0xa1, 0x44, 3, 0x42, 0];

#[derive(Debug)]
pub(super) struct Certificates {
    ed25519: Arc<CertifiedKey>,
    p256: Arc<CertifiedKey>,
}

impl Certificates {
    pub(super) fn new(seed: &[u8; 32]) -> Result<Self, ApiTlsError> {
        let private = PrivatePkcs8KeyDer::from([PKCS8_PREFIX.as_slice(), seed].concat());
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&private, &PKCS_ED25519)?;
        let ed25519 = self_signed(SERVER_NAME, &key, private.into())?;
        let key = P256Key::derive(seed).ok_or(ApiTlsError::P256)?;
        // Clients look up a trusted certificate by its subject, so the two subjects differ.
        Ok(Self { ed25519, p256: self_signed("blixard P-256", &key, key.private())? })
    }

    /// The certificate whose key the tokens pin.
    pub(super) fn pinned(&self) -> Result<&CertificateDer<'_>, rustls::Error> {
        self.ed25519.end_entity_cert()
    }

    pub(super) fn pem(&self) -> String {
        let certificates = self.ed25519.cert.iter().chain(&self.p256.cert);
        certificates.map(|der| crate::files::pem("CERTIFICATE", der)).collect()
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let has_ed25519 = hello.signature_schemes().contains(&SignatureScheme::ED25519);
        Some(Arc::clone(if has_ed25519 { &self.ed25519 } else { &self.p256 }))
    }
}

fn self_signed(
    subject: &str,
    key: &impl rcgen::SigningKey,
    private: PrivateKeyDer<'static>,
) -> Result<Arc<CertifiedKey>, ApiTlsError> {
    // The default validity is fixed and lasts for millennia, and the serial number is a hash of the key.
    let mut parameters = CertificateParams::new([SERVER_NAME.to_owned()])?;
    parameters.distinguished_name.push(DnType::CommonName, subject);
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let certificate = parameters.self_signed(key)?.der().clone();
    Ok(Arc::new(CertifiedKey::from_der(vec![certificate], private, &crypto_provider())?))
}

/// A key that signs deterministically (RFC 6979).
pub(crate) struct P256Key {
    key: p256::ecdsa::SigningKey,
    point: Vec<u8>,
}

impl P256Key {
    /// One in 2^32 candidates is not a valid scalar.
    pub(crate) fn derive(seed: &[u8; 32]) -> Option<Self> {
        let mut candidates = (0..=u8::MAX).map(|count| mac(seed, &[b"p-256".as_slice(), &[count]].concat()));
        let key = candidates.find_map(|scalar| p256::ecdsa::SigningKey::from_slice(&scalar).ok())?;
        Some(Self { point: key.verifying_key().to_sec1_point(false).as_bytes().to_vec(), key })
    }

    pub(crate) fn private(&self) -> PrivateKeyDer<'static> {
        let parts: [&[u8]; 4] = [&SEC1_PREFIX, &self.key.to_bytes(), &SEC1_INFIX, &self.point];
        PrivateSec1KeyDer::from(parts.concat()).into()
    }
}

impl rcgen::PublicKeyData for P256Key {
    fn der_bytes(&self) -> &[u8] {
        &self.point
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for P256Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature: p256::ecdsa::DerSignature =
            self.key.try_sign(message).map_err(|_| rcgen::Error::RemoteKeyError)?;
        Ok(signature.as_bytes().to_vec())
    }
}

#[cfg(test)]
mod tests {
    use blixard_model::Sha256Hash;
    use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
    use rustls::pki_types::pem::PemObject as _;
    use rustls::{ClientConfig, RootCertStore};

    use super::*;
    use crate::ApiTls;

    /// Connects with a client that trusts `api.crt` and offers only `scheme`. Returns the position of the server's
    /// certificate in that file.
    async fn presented(scheme: SignatureScheme) -> Option<usize> {
        let server = ApiTls::new([1; 32]).unwrap();
        let file = server.certificate_pem();
        let trusted: Vec<_> = CertificateDer::pem_slice_iter(file.as_bytes()).map(Result::unwrap).collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.clone());
        let WebPkiSupportedAlgorithms { all, mapping } = crypto_provider().signature_verification_algorithms;
        let mapping = std::slice::from_ref(mapping.iter().find(|(known, _)| *known == scheme).unwrap());
        let signature_verification_algorithms = WebPkiSupportedAlgorithms { all, mapping };
        let provider = CryptoProvider { signature_verification_algorithms, ..crypto_provider() };
        let config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let connect = crate::tls::connector(config).connect(SERVER_NAME.try_into().unwrap(), ours);
        let stream = tokio::join!(connect, server.accept(theirs)).0.unwrap();
        let presented = stream.get_ref().1.peer_certificates().unwrap().first();
        trusted.iter().position(|certificate| Some(certificate) == presented)
    }

    #[tokio::test]
    async fn client_without_ed25519_gets_p256_certificate() {
        assert_eq!(presented(SignatureScheme::ED25519).await, Some(0));
        assert_eq!(presented(SignatureScheme::ECDSA_NISTP256_SHA256).await, Some(1));
    }

    /// Clients have copies of them.
    #[test]
    fn certificates_never_change() {
        let Certificates { ed25519, p256 } = Certificates::new(&[1; 32]).unwrap();
        assert_eq!(
            [ed25519, p256].map(|key| Sha256Hash::of(&key.cert[0]).to_string()),
            [
                "sha256-6bthlx/uZvmR3VRlVneO4BoQlhcRmn6wbwfP/sJEciU=",
                "sha256-pgcEiLaYHHc5DvcoaJ/7QZrcd8J7V5k8Ux5PDAO+7uE="
            ]
        );
    }
}
