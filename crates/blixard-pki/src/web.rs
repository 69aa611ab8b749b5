//! The keys and certificates of the ingress.
//!
//! The keys of the ACME account and of its certificates are derived from the cluster key, so none of them is stored.

mod acceptance;

use std::sync::Arc;

use blixard_model::certificate::{CHAIN_MAX_BYTES, Issued, Origin};
use blixard_model::time::UnixMillis;
use blixard_model::{Domain, Sha256Hash};
use data_encoding::BASE64URL_NOPAD;
use rcgen::{CertificateParams, DistinguishedName, PublicKeyData as _};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use crate::api::P256Key;
use crate::files::pem;
use crate::peer::instant;
use crate::tls::crypto_provider;
use crate::{ClusterKey, ClusterKeyError};

/// A key for an ACME account or for a certificate.
pub struct WebKey(P256Key);

/// Why a certificate cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WebCertificateError {
    #[error("it has no valid certificate in PEM")]
    NoCertificate,
    #[error("it has no private key in PEM without a passphrase")]
    NoKey,
    #[error("its key is not RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519")]
    KeyType,
    #[error("its key belongs to none of its certificates")]
    OtherKey,
    #[error("its certificate is not valid for {0}")]
    OtherName(Domain),
    #[error("its chain is larger than {} KiB", CHAIN_MAX_BYTES >> 10)]
    TooLarge,
    #[error("its certificate, or that of its issuer, has expired")]
    Expired,
    #[error("its certificate, or that of its issuer, is not valid yet")]
    Early,
    #[error("its certificate is not for a TLS server")]
    Purpose,
    #[error("its certificate is signed with SHA-1 or MD5")]
    WeakSignature,
    #[error("it lacks the certificate of its issuer, which the current chain has")]
    Incomplete,
    #[error("clients would not trust its issuer, unlike that of the current certificate")]
    Untrusted,
}

/// A chain whose first certificate has the right name and key.
pub struct WebCertificate {
    /// Of the chain in the order in which it was given, as the state has it from earlier releases.
    id: Sha256Hash,
    chain: String,
    key: String,
    not_before: UnixMillis,
    not_after: UnixMillis,
}

impl ClusterKey {
    pub fn acme_account(&self) -> Result<WebKey, ClusterKeyError> {
        self.web_key("acme-account")
    }

    /// Each `nonce` gives another key.
    pub fn certificate_key(&self, name: &Domain, nonce: Sha256Hash) -> Result<WebKey, ClusterKeyError> {
        self.web_key(&format!("certificate/{name}/{nonce}"))
    }

    fn web_key(&self, purpose: &str) -> Result<WebKey, ClusterKeyError> {
        P256Key::derive(&self.derive(purpose)).map(WebKey).ok_or(ClusterKeyError::Derived)
    }
}

impl WebKey {
    pub fn to_pem(&self) -> String {
        key_pem(&self.0.private())
    }

    /// The hash of the public key as a JSON Web Key (RFC 7638).
    pub fn thumbprint(&self) -> Sha256Hash {
        let point = self.0.der_bytes();
        let [x, y] =
            [1..33, 33..65].map(|range| BASE64URL_NOPAD.encode(point.get(range).unwrap_or_default()));
        Sha256Hash::of(format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#).as_bytes())
    }

    /// A signing request in PEM. It has no subject, whose length would limit the name.
    pub fn request(&self, name: &Domain) -> Result<String, rcgen::Error> {
        let mut parameters = CertificateParams::new([name.to_string()])?;
        parameters.distinguished_name = DistinguishedName::new();
        parameters.serialize_request(&self.0)?.pem()
    }
}

fn key_pem(key: &PrivateKeyDer<'_>) -> String {
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    pem(label, key.secret_der())
}

/// Puts each certificate before that of its issuer, which older clients need. Unrelated ones come last.
fn in_order<'a>(
    leaf: &'a X509Certificate<'a>,
    mut rest: Vec<&'a X509Certificate<'a>>,
) -> impl Iterator<Item = &'a X509Certificate<'a>> {
    std::iter::successors(Some(leaf), move |last| {
        let issuer = rest.iter().position(|certificate| certificate.subject() == last.issuer());
        (!rest.is_empty()).then(|| rest.remove(issuer.unwrap_or(0)))
    })
}

impl WebCertificate {
    /// Reads the certificates of a chain and its key, in any order. Any other text is dropped.
    pub fn parse(name: &Domain, text: &[u8]) -> Result<Self, WebCertificateError> {
        use WebCertificateError as Error;
        // Files that were joined may each begin with a byte order mark, or lack their last newline.
        let text =
            String::from_utf8_lossy(text).replace('\u{feff}', "").replace("----------", "-----\n-----");
        let lines: Vec<&str> = text.split(['\r', '\n']).map(str::trim).collect();
        let text = lines.join("\n") + "\n";
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
        let chain = chain.map_err(|_| Error::NoCertificate)?;
        let parsed: Result<Vec<_>, _> =
            chain.iter().map(|der| x509_parser::parse_x509_certificate(der)).collect();
        let parsed = parsed.ok().filter(|all| !all.is_empty()).ok_or(Error::NoCertificate)?;
        let given: String = chain.iter().map(|der| pem("CERTIFICATE", der)).collect();
        if given.len() > CHAIN_MAX_BYTES {
            return Err(Error::TooLarge);
        }
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| Error::NoKey)?;
        let signer =
            crypto_provider().key_provider.load_private_key(key.clone_key()).map_err(|_| Error::KeyType)?;
        let has_key = |der: &CertificateDer<'static>| {
            CertifiedKey::new(vec![der.clone()], Arc::clone(&signer)).keys_match().is_ok()
        };
        let mut rest: Vec<_> = parsed.iter().map(|(_, certificate)| certificate).collect();
        let leaf = rest.remove(chain.iter().position(has_key).ok_or(Error::OtherKey)?);
        let extension = leaf.subject_alternative_name().ok().flatten();
        let names = extension.into_iter().flat_map(|names| &names.value.general_names);
        let mut names = names.filter_map(|entry| {
            if let GeneralName::DNSName(dns_name) = entry { dns_name.parse().ok() } else { None }
        });
        if !names.any(|domain: Domain| domain == *name || domain == name.wildcard()) {
            return Err(Error::OtherName(name.clone()));
        }
        let [not_before, not_after] =
            [leaf.validity().not_before, leaf.validity().not_after].map(|time| instant(time.timestamp()));
        let chain =
            in_order(leaf, rest).map(|certificate| pem("CERTIFICATE", certificate.as_raw())).collect();
        Ok(Self { id: Sha256Hash::of(given.as_bytes()), chain, key: key_pem(&key), not_before, not_after })
    }

    pub fn id(&self) -> Sha256Hash {
        self.id
    }

    pub fn chain(&self) -> &str {
        &self.chain
    }

    /// The chain and the key in PEM.
    pub fn bundle(&self) -> String {
        format!("{}{}", self.chain, self.key)
    }

    pub fn issued(&self, origin: Origin) -> Issued {
        Issued { id: self.id(), not_before: self.not_before, not_after: self.not_after, origin }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(nonce: u8) -> WebKey {
        let cluster = ClusterKey::from_hex(&"07".repeat(32)).unwrap();
        cluster.certificate_key(&"*.a.test".parse().unwrap(), Sha256Hash([nonce; 32])).unwrap()
    }

    fn certificate() -> String {
        CertificateParams::new(["*.a.test".to_owned()]).unwrap().self_signed(&key(1).0).unwrap().pem()
    }

    fn parse(name: &str, text: &str) -> Result<String, WebCertificateError> {
        WebCertificate::parse(&name.parse().unwrap(), text.as_bytes()).map(|parsed| parsed.bundle())
    }

    /// The stored certificates are useless if the derivation changes.
    #[test]
    fn derived_keys_never_change() {
        insta::assert_snapshot!(key(1).thumbprint(), @"sha256-Lmb0vjm/+QQnGSBpUF+E14dcaOyp9Awo3JxWIoxhgZE=");
    }

    #[test]
    fn bundle_is_read_however_it_was_joined() {
        let (chain, key) = (certificate(), key(1).to_pem());
        let expected = parse("x.a.test", &format!("{chain}{key}")).unwrap();
        for text in [
            format!("{key}\n\nsubject=a.test\n{chain}"),
            format!("{}{}", chain.trim_end(), key.trim_end()),
            format!("\u{feff}{chain}\u{feff}{key}").replace('\n', " \r\n"),
        ] {
            assert_eq!(parse("*.a.test", &text).unwrap(), expected);
        }
    }

    #[test]
    fn unusable_bundle_is_refused_with_its_cause() {
        let chain = certificate();
        let leaf_key = key(1).to_pem();
        let other = key(2).to_pem();
        assert_eq!(parse("x.a.test", &leaf_key), Err(WebCertificateError::NoCertificate));
        assert_eq!(parse("x.a.test", &chain), Err(WebCertificateError::NoKey));
        assert_eq!(parse("x.a.test", &format!("{chain}{other}")), Err(WebCertificateError::OtherKey));
        assert_eq!(parse("x.a.test", &(chain.repeat(40) + &leaf_key)), Err(WebCertificateError::TooLarge));
        for name in ["a.test", "x.y.a.test"] {
            assert_eq!(
                parse(name, &format!("{chain}{leaf_key}")),
                Err(WebCertificateError::OtherName(name.parse().unwrap()))
            );
        }
    }
}
