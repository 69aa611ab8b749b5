//! Whether clients would accept a certificate in place of the current one.

use std::time::Duration;

use blixard_model::time::UnixMillis;
use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::{OID_PKCS1_MD5WITHRSAENC, OID_PKCS1_SHA1WITHRSA};

use super::{WebCertificate, WebCertificateError as Error};
use crate::tls::crypto_provider;

/// The authorities that Debian and NixOS trust.
const SYSTEM_ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";
/// How far the clock of an authority may be ahead.
const SKEW_SECONDS: i64 = 60;

impl WebCertificate {
    /// Fails if clients would reject this certificate now. Their private authorities are unknown, so the issuer
    /// is judged only against `current`, the chain in PEM that this one replaces.
    pub fn check(&self, current: Option<&str>, now: UnixMillis) -> Result<(), Error> {
        let mut roots = RootCertStore::empty();
        if current.is_some() {
            roots.add_parsable_certificates(
                CertificateDer::pem_file_iter(SYSTEM_ROOTS).into_iter().flatten().flatten(),
            );
        }
        check(&self.chain, current.unwrap_or_default(), &roots, now)
    }
}

fn check(new: &str, old: &str, roots: &RootCertStore, now: UnixMillis) -> Result<(), Error> {
    let [new, old]: [Vec<_>; 2] =
        [new, old].map(|pem| CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect());
    let (next, has_issuer) = valid_leaf(&new, now)?;
    let Ok((current, had_issuer)) = valid_leaf(&old, now) else { return Ok(()) };
    if is_trusted(&new, roots, now) {
        Ok(())
    } else if had_issuer && !has_issuer && next.issuer() == current.issuer() {
        Err(Error::Incomplete)
    } else if is_trusted(&old, roots, now) || is_self_signed(&next) && !is_self_signed(&current) {
        Err(Error::Untrusted)
    } else {
        Ok(())
    }
}

fn is_self_signed(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject() == certificate.issuer()
}

/// The first certificate, and whether the chain has the intermediate one that issued it. Clients skip expired ones
/// further up if they know another path.
fn valid_leaf<'a>(
    chain: &'a [CertificateDer<'_>],
    now: UnixMillis,
) -> Result<(X509Certificate<'a>, bool), Error> {
    let mut parsed = chain.iter().filter_map(|der| Some(x509_parser::parse_x509_certificate(der).ok()?.1));
    let (leaf, now) = (parsed.next().ok_or(Error::NoCertificate)?, (now.0 / 1000).cast_signed());
    let check_dates = |certificate: &X509Certificate<'_>| match certificate.validity() {
        dates if dates.not_after.timestamp() <= now => Err(Error::Expired),
        dates if dates.not_before.timestamp() > now + SKEW_SECONDS => Err(Error::Early),
        _ => Ok(()),
    };
    check_dates(&leaf)?;
    let usage = leaf.extended_key_usage().ok().flatten();
    if usage.is_some_and(|usage| !usage.value.server_auth && !usage.value.any) {
        return Err(Error::Purpose);
    }
    if [OID_PKCS1_SHA1WITHRSA, OID_PKCS1_MD5WITHRSAENC].contains(&leaf.signature_algorithm.algorithm)
        && !is_self_signed(&leaf)
    {
        return Err(Error::WeakSignature);
    }
    let issuers =
        parsed.filter(|certificate| certificate.subject() == leaf.issuer() && !is_self_signed(certificate));
    let has_issuer = issuers.map(|issuer| check_dates(&issuer)).reduce(Result::or).transpose()?.is_some();
    Ok((leaf, has_issuer))
}

fn is_trusted(chain: &[CertificateDer<'_>], roots: &RootCertStore, now: UnixMillis) -> bool {
    let Some((leaf, rest)) = chain.split_first() else { return false };
    let now = UnixTime::since_unix_epoch(Duration::from_millis(now.0));
    let algorithms = crypto_provider().signature_verification_algorithms.all;
    ParsedCertificate::try_from(leaf).is_ok_and(|leaf| {
        verify_server_cert_signed_by_trust_anchor(&leaf, roots, rest, now, algorithms).is_ok()
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
        date_time_ymd,
    };

    use super::*;

    /// In 2027.
    const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

    type Signed = CertifiedIssuer<'static, KeyPair>;

    fn issue(name: &str, issuer: Option<&Signed>, change: fn(&mut CertificateParams)) -> Signed {
        let (mut parameters, key) =
            (CertificateParams::new([name.to_owned()]).unwrap(), KeyPair::generate().unwrap());
        parameters.distinguished_name.push(DnType::CommonName, name);
        if name != "a.test" {
            parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        change(&mut parameters);
        match issuer {
            Some(issuer) => Signed::signed_by(parameters, key, issuer).unwrap(),
            None => Signed::self_signed(parameters, key).unwrap(),
        }
    }

    #[test]
    fn chain_is_put_in_order() {
        let root = issue("root", None, |_| {});
        let middle = issue("middle", Some(&root), |_| {});
        let leaf = issue("a.test", Some(&middle), |_| {});
        let given = [root.pem(), leaf.key().serialize_pem(), middle.pem(), leaf.pem()].concat();
        let parsed = WebCertificate::parse(&"a.test".parse().unwrap(), given.as_bytes()).unwrap();
        assert_eq!(parsed.chain(), [leaf.pem(), middle.pem(), root.pem()].concat());
    }

    #[test]
    fn rejected_certificate_replaces_no_accepted_one() {
        let expire: fn(&mut CertificateParams) = |params| params.not_after = date_time_ymd(2026, 1, 1);
        let (root, other) = (issue("root", None, |_| {}), issue("staging", None, |_| {}));
        let (middle, stale) = (issue("middle", Some(&root), |_| {}), issue("stale", Some(&root), expire));
        let chain = |issuer: &Signed, change| issue("a.test", Some(issuer), change).pem() + &issuer.pem();
        let (expired, current) = (chain(&middle, expire), chain(&middle, |_| {}));
        let (private, mut public) = (RootCertStore::empty(), RootCertStore::empty());
        public.add(root.der().clone()).unwrap();
        for (new, expected) in [
            (chain(&middle, |_| {}), Ok(())),
            (expired.clone(), Err(Error::Expired)),
            (chain(&stale, |_| {}), Err(Error::Expired)),
            (chain(&middle, |params| params.not_before = date_time_ymd(2028, 1, 1)), Err(Error::Early)),
            (
                chain(&middle, |params| {
                    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
                }),
                Err(Error::Purpose),
            ),
            (issue("a.test", Some(&middle), |_| {}).pem(), Err(Error::Incomplete)),
            (issue("a.test", None, |_| {}).pem(), Err(Error::Untrusted)),
        ] {
            assert_eq!(
                [&private, &public].map(|roots| check(&new, &current, roots, NOW)),
                [expected.clone(), expected]
            );
        }
        let foreign = chain(&other, |_| {});
        assert_eq!(check(&foreign, &current, &public, NOW), Err(Error::Untrusted));
        assert_eq!(check(&foreign, &current, &private, NOW), Ok(()));
        assert_eq!(check(&foreign, &expired, &public, NOW), Ok(()));
    }
}
