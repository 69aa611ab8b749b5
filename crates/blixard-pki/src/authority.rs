//! The cluster's certificate authority (CA).
//!
//! The CA may sign only names in its own cluster's domain, and no intermediate CA. Node certificates last a year and
//! are renewed in their last third. A member that was offline for longer can still connect with its expired certificate
//! ([`PeerGate::counts`](crate::PeerGate::counts)), and renews it immediately.

use std::fmt;

use blixard_model::time::UnixMillis;
use blixard_model::{CertificateSerial, ClusterId, NodeId, Sha256Hash};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
    PKCS_ED25519, SerialNumber,
};
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer};
use time::{Duration, OffsetDateTime};
use x509_parser::parse_x509_certificate;

use crate::credentials::SigningRequest;
use crate::peer::{PeerIdentity, cluster_domain, instant, node_dns_name};

/// Validity of the CA certificate, chosen to exceed the lifetime of the hardware.
const AUTHORITY_LIFETIME: Duration = Duration::days(20 * 365);
/// Validity of a node certificate. It is long enough for a node that is powered off for months.
const NODE_LIFETIME: Duration = Duration::days(365);
/// The organizational unit (OU) in a certificate's subject that marks the node as a server.
pub(crate) const SERVERS: &str = "servers";
/// How far certificates are backdated, to tolerate clock skew between nodes.
const CLOCK_SLACK: Duration = Duration::hours(1);

/// The CA certificate, which every node trusts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root {
    certificate: CertificateDer<'static>,
    /// The hash of the CA's name.
    name: Sha256Hash,
    not_after: UnixMillis,
}

/// The bytes given as the CA certificate are not an X.509 certificate.
#[derive(Debug, thiserror::Error)]
#[error("cannot parse the CA certificate")]
pub struct RootError;

impl Root {
    /// Wraps a DER certificate. Fails if the bytes are not exactly one X.509 certificate.
    pub fn new(der: Vec<u8>) -> Result<Self, RootError> {
        let (name, not_after) = match parse_x509_certificate(&der) {
            Ok(([], parsed)) => {
                (Sha256Hash::of(parsed.subject().as_raw()), instant(parsed.validity().not_after.timestamp()))
            }
            _ => return Err(RootError),
        };
        Ok(Self { certificate: der.into(), name, not_after })
    }

    pub fn not_after(&self) -> UnixMillis {
        self.not_after
    }

    pub(crate) fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// The CA certificate in DER encoding.
    pub fn der(&self) -> &[u8] {
        &self.certificate
    }

    /// The SHA-256 fingerprint, which operators compare and join tokens contain.
    pub fn fingerprint(&self) -> Sha256Hash {
        Sha256Hash::of(&self.certificate)
    }

    /// Whether this CA issued a certificate that a TLS handshake has verified. Comparing names is enough, because the
    /// CAs of a cluster have different names and a handshake accepts no intermediate CA.
    pub fn has_issued(&self, peer: &PeerIdentity) -> bool {
        self.name == peer.issuer
    }
}

/// The subject of a node certificate. Its serial number is already recorded in the cluster state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subject {
    pub node: NodeId,
    pub cluster: ClusterId,
    pub serial: CertificateSerial,
    /// Whether the node is a server. Peers rely on this until their copy of the cluster state includes the node.
    pub server: bool,
}

/// A CA with its private key. Only servers have one.
pub struct Authority {
    root: Root,
    key: KeyPair,
}

/// Why a CA cannot be created or loaded.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("cannot generate or parse the CA key")]
    Key(#[source] rcgen::Error),
    #[error("cannot create the CA certificate")]
    Certificate(#[source] rcgen::Error),
    #[error("the CA key does not match the CA certificate")]
    Mismatch,
    #[error(transparent)]
    Root(#[from] RootError),
}

/// Why a certificate was not issued.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The certificate signing request is malformed, or its signature is invalid.
    #[error("the certificate signing request is invalid")]
    Request(#[source] rcgen::Error),
    #[error("the CA cannot sign the node certificate")]
    Sign(#[source] rcgen::Error),
}

impl Authority {
    /// Creates a CA for a cluster. Its name contains a part of its public key, which makes the name unique.
    pub fn create(cluster: ClusterId, now: UnixMillis) -> Result<Self, AuthorityError> {
        let key = KeyPair::generate_for(&PKCS_ED25519).map_err(AuthorityError::Key)?;
        let mut parameters = CertificateParams::default();
        let id = data_encoding::HEXLOWER.encode(key.public_key_raw());
        parameters.distinguished_name = common_name(&format!("Blixard cluster {cluster} {id:.15}"));
        (parameters.not_before, parameters.not_after) = validity(now, AUTHORITY_LIFETIME);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        parameters.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName(cluster_domain(cluster))],
            excluded_subtrees: Vec::new(),
        });
        let certificate = parameters.self_signed(&key).map_err(AuthorityError::Certificate)?;
        Ok(Self { root: Root::new(certificate.der().to_vec())?, key })
    }

    /// Loads a CA that was stored or fetched from another server. Fails if the key is invalid or does not match the
    /// certificate.
    pub fn load(root: Root, key_pem: &str) -> Result<Self, AuthorityError> {
        let key = KeyPair::from_pem(key_pem).map_err(AuthorityError::Key)?;
        let (_, parsed) = parse_x509_certificate(root.der()).map_err(|_| RootError)?;
        if parsed.public_key().subject_public_key.data.as_ref() != key.public_key_raw() {
            return Err(AuthorityError::Mismatch);
        }
        Ok(Self { root, key })
    }

    pub fn root(&self) -> &Root {
        &self.root
    }

    /// The CA's private key, for storing it or sending it to another server.
    pub fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }

    /// Issues a node certificate (DER). Only the public key is taken from the request. Fails if the request does not
    /// prove possession of the key.
    pub fn issue(
        &self,
        request: &SigningRequest,
        subject: Subject,
        now: UnixMillis,
    ) -> Result<Vec<u8>, IssueError> {
        let request = CertificateSigningRequestDer::from(request.0.as_slice());
        let request = CertificateSigningRequestParams::from_der(&request).map_err(IssueError::Request)?;
        let name = node_dns_name(subject.node, subject.cluster);
        let mut parameters = CertificateParams::new(vec![name]).map_err(IssueError::Sign)?;
        parameters.distinguished_name = common_name(&format!("node-{}", subject.node));
        if subject.server {
            parameters.distinguished_name.push(DnType::OrganizationalUnitName, SERVERS);
        }
        (parameters.not_before, parameters.not_after) = validity(now, NODE_LIFETIME);
        parameters.serial_number = Some(SerialNumber::from(subject.serial.0));
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Every node is both a TLS client and a TLS server.
        parameters.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        parameters.use_authority_key_identifier_extension = true;
        let issuer =
            Issuer::from_ca_cert_der(self.root.certificate(), &self.key).map_err(IssueError::Sign)?;
        let signed = parameters.signed_by(&request.public_key, &issuer).map_err(IssueError::Sign)?;
        Ok(signed.der().to_vec())
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Authority({})", self.root.fingerprint())
    }
}

fn common_name(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}

fn validity(now: UnixMillis, lifetime: Duration) -> (OffsetDateTime, OffsetDateTime) {
    let seconds = i64::try_from(now.0 / 1000).unwrap_or_default();
    let now = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    (now - CLOCK_SLACK, now + lifetime)
}
