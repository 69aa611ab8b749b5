//! Verifies a peer's certificate. rustls checks the chain, dates and name, and this module checks that the peer belongs
//! to this cluster and is still a member.
//!
//! Certificates are revoked by serial number, not by expiry. A cluster that was powered off for a year must be able to
//! start, and so must a node whose certificate was issued by a clock that was ahead. A certificate outside its validity
//! period is therefore verified as of the nearest valid instant, and accepted if its serial number belongs to a member.
//!
//! Intermediate certificates are ignored. rustls does not enforce the path length of a trust anchor, so the holder of
//! one CA key could otherwise create an intermediate CA with the name of another.

use std::sync::Arc;
use std::time::Duration;

use blixard_model::{ClusterId, Sha256Hash};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error, OtherError, RootCertStore};

use super::signatures::verifies_signatures;
use super::{JoinRefusal, PeerGate, PeerRefusal, TlsSetupError};
use crate::authority::Root;
use crate::peer::{PeerIdentity, node_dns_name};
use crate::tls::crypto_provider;
use crate::token::KeyPin;

/// The checks of a peer's certificate in addition to verifying its chain.
#[derive(Debug, Clone)]
pub(super) struct Checks {
    pub(super) cluster: ClusterId,
    pub(super) gate: Arc<dyn PeerGate>,
}

impl Checks {
    /// Verifies a certificate at `now`, or at the nearest valid instant if it belongs to a known member.
    fn verified<T>(
        &self,
        certificate: &CertificateDer<'_>,
        now: UnixTime,
        chain: impl Fn(UnixTime) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let verified = match chain(now) {
            Err(untimely) if is_expired(&untimely) || is_early(&untimely) => {
                let peer = PeerIdentity::of(certificate).map_err(application)?;
                if !self.gate.counts(&peer) {
                    return Err(untimely);
                }
                let within = if is_early(&untimely) { peer.not_before } else { peer.not_after };
                chain(UnixTime::since_unix_epoch(Duration::from_millis(within.0)))?
            }
            verified => verified?,
        };
        self.check(certificate)?;
        Ok(verified)
    }

    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let peer = PeerIdentity::of(certificate).map_err(application)?;
        if peer.cluster != self.cluster {
            return Err(application(PeerRefusal::OtherCluster(peer.cluster)));
        }
        self.gate.admits(&peer).map_err(|refusal| match refusal {
            // TLS sends a "certificate revoked" alert to the peer, which can then log why it was rejected.
            PeerRefusal::Removed(_) | PeerRefusal::Replaced(_) => CertificateError::Revoked.into(),
            PeerRefusal::OtherCluster(_) => application(refusal),
        })
    }
}

fn is_expired(error: &Error) -> bool {
    use CertificateError::{Expired, ExpiredContext};
    matches!(error, Error::InvalidCertificate(Expired | ExpiredContext { .. }))
}

fn is_early(error: &Error) -> bool {
    use CertificateError::{NotValidYet, NotValidYetContext};
    matches!(error, Error::InvalidCertificate(NotValidYet | NotValidYetContext { .. }))
}

fn application(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    CertificateError::Other(OtherError(Arc::new(error))).into()
}

fn roots<'a, 'der: 'a>(
    certificates: impl IntoIterator<Item = &'a CertificateDer<'der>>,
) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    certificates.into_iter().try_for_each(|certificate| roots.add(certificate.clone()))?;
    Ok(Arc::new(roots))
}

/// Creates the verifier for the certificates of TLS clients. A client without a certificate is accepted as
/// unauthenticated.
pub(super) fn clients(
    trusted: &[Root],
    checks: Checks,
) -> Result<Arc<dyn ClientCertVerifier>, TlsSetupError> {
    let roots = roots(trusted.iter().map(Root::certificate)).map_err(TlsSetupError::Root)?;
    let chain = WebPkiClientVerifier::builder_with_provider(roots, Arc::new(crypto_provider()));
    let chain = chain.allow_unauthenticated().build().map_err(TlsSetupError::Verifier)?;
    Ok(Arc::new(Clients { chain, checks }))
}

/// Creates the verifier for the certificates of TLS servers.
pub(super) fn servers(
    trusted: &[Root],
    checks: Checks,
) -> Result<Arc<dyn ServerCertVerifier>, TlsSetupError> {
    let roots = roots(trusted.iter().map(Root::certificate)).map_err(TlsSetupError::Root)?;
    let chain = WebPkiServerVerifier::builder_with_provider(roots, Arc::new(crypto_provider()));
    let chain = chain.build().map_err(TlsSetupError::Verifier)?;
    Ok(Arc::new(Servers { chain, checks }))
}

#[derive(Debug)]
struct Clients {
    chain: Arc<dyn ClientCertVerifier>,
    checks: Checks,
}

impl ClientCertVerifier for Clients {
    fn client_auth_mandatory(&self) -> bool {
        self.chain.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let chain = |at| self.chain.verify_client_cert(end_entity, &[], at);
        self.checks.verified(end_entity, now, chain)
    }

    verifies_signatures!();
}

#[derive(Debug)]
struct Servers {
    chain: Arc<dyn ServerCertVerifier>,
    checks: Checks,
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = |at| self.chain.verify_server_cert(end_entity, &[], server_name, ocsp_response, at);
        self.checks.verified(end_entity, now, chain)
    }

    verifies_signatures!();
}

/// Accepts the servers that a join token names. The peer must include the CA certificate in its chain.
#[derive(Debug)]
pub(super) struct TokenServer {
    pub(super) fingerprint: Sha256Hash,
    pub(super) pins: Vec<KeyPin>,
}

impl ServerCertVerifier for TokenServer {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let root = intermediates.iter().find(|sent| Sha256Hash::of(sent) == self.fingerprint);
        let root = root.ok_or(CertificateError::UnknownIssuer)?;
        let roots = roots([root])?;
        let chain = WebPkiServerVerifier::builder_with_provider(roots, Arc::new(crypto_provider()));
        let chain = chain.build().map_err(application)?;
        let peer = PeerIdentity::of(end_entity).map_err(application)?;
        let name = ServerName::try_from(node_dns_name(peer.node, peer.cluster)).map_err(application)?;
        let verified = chain.verify_server_cert(end_entity, &[], &name, ocsp_response, now)?;
        if !peer.server {
            return Err(application(JoinRefusal::NotServer(peer.node)));
        }
        if !self.pins.is_empty() && !self.pins.contains(&KeyPin::of(peer.key)) {
            return Err(application(JoinRefusal::NotPinned(peer.node)));
        }
        Ok(verified)
    }

    verifies_signatures!();
}

/// Accepts every server.
#[derive(Debug)]
pub(super) struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    verifies_signatures!();
}
