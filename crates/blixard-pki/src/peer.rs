//! The identity in a peer's certificate.

use blixard_model::time::UnixMillis;
use blixard_model::{CertificateSerial, ClusterId, NodeId, Sha256Hash};
use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::authority::SERVERS;

/// A node's identity according to its certificate. Trust it only after the chain has been verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerIdentity {
    pub node: NodeId,
    pub cluster: ClusterId,
    pub serial: CertificateSerial,
    /// Whether the node was a server when the certificate was issued. The cluster state takes precedence.
    pub server: bool,
    pub not_before: UnixMillis,
    pub not_after: UnixMillis,
    /// The hash of the issuer's name. See [`Root::has_issued`](crate::Root::has_issued).
    pub issuer: Sha256Hash,
    /// The hash of the node's public key.
    pub key: Sha256Hash,
}

/// Why a certificate is not a node certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerCertificateError {
    #[error("the peer's certificate is not an X.509 certificate")]
    Syntax,
    #[error("the certificate does not name exactly one node")]
    Name,
    #[error("the certificate's serial number does not fit into 64 bits")]
    Serial,
}

impl PeerIdentity {
    /// Extracts the identity from a certificate. Fails if the certificate does not have the form that an
    /// [`Authority`](crate::Authority) issues.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Self, PeerCertificateError> {
        let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| PeerCertificateError::Syntax)?;
        let names = parsed.subject_alternative_name().ok().flatten();
        let names = names.ok_or(PeerCertificateError::Name)?;
        let [GeneralName::DNSName(name)] = names.value.general_names.as_slice() else {
            return Err(PeerCertificateError::Name);
        };
        let (node, cluster) = parse_node_dns_name(name).ok_or(PeerCertificateError::Name)?;
        Ok(Self {
            node,
            cluster,
            serial: serial(parsed.raw_serial()).ok_or(PeerCertificateError::Serial)?,
            server: parsed.subject().iter_organizational_unit().any(|unit| unit.as_str() == Ok(SERVERS)),
            not_before: instant(parsed.validity().not_before.timestamp()),
            not_after: instant(parsed.validity().not_after.timestamp()),
            issuer: Sha256Hash::of(parsed.issuer().as_raw()),
            key: Sha256Hash::of(parsed.public_key().raw),
        })
    }
}

/// Parses a DER integer, which has minimal length and a leading zero byte if its high bit would be set.
fn serial(raw: &[u8]) -> Option<CertificateSerial> {
    let digits = raw.trim_prefix(&[0]);
    let mut number = [0; 8];
    number.get_mut(8_usize.checked_sub(digits.len())?..)?.copy_from_slice(digits);
    Some(CertificateSerial(u64::from_be_bytes(number)))
}

pub(crate) fn instant(seconds: i64) -> UnixMillis {
    UnixMillis(u64::try_from(seconds).unwrap_or_default().saturating_mul(1000))
}

/// The domain that contains a cluster's node names.
pub(crate) fn cluster_domain(cluster: ClusterId) -> String {
    format!("{cluster}.blixard")
}

/// The DNS name that a node's certificate carries: `node-<id>.<cluster id>.blixard`. A client verifies this name instead
/// of the address, so a node's address may change.
pub fn node_dns_name(node: NodeId, cluster: ClusterId) -> String {
    format!("node-{node}.{}", cluster_domain(cluster))
}

/// Parses a node's DNS name.
pub(crate) fn parse_node_dns_name(name: &str) -> Option<(NodeId, ClusterId)> {
    let (node, rest) = name.strip_prefix("node-")?.split_once('.')?;
    let parsed = (NodeId(node.parse().ok()?), rest.strip_suffix(".blixard")?.parse().ok()?);
    // Accept only the canonical DNS name, whose node ID has no leading zeros or sign.
    (node_dns_name(parsed.0, parsed.1) == name).then_some(parsed)
}
