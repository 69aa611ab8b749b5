//! Tests trust in several CAs, and the files of a rotation.

use std::pin::pin;
use std::task::{Context, Waker};

use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::*;

fn authorities() -> [Authority; 2] {
    [(), ()].map(|()| Authority::create(CLUSTER, now()).unwrap())
}

fn trusting(tls: MutualTls, authorities: &[&Authority]) -> MutualTls {
    tls.set_roots(authorities.iter().map(|authority| authority.root().clone()).collect()).unwrap();
    tls
}

#[tokio::test]
async fn certificate_forged_with_old_ca_is_refused_after_rotation() {
    let [old, new] = authorities();
    let forged = Subject { serial: CertificateSerial(u64::MAX), ..subject(1, CLUSTER) };
    let forged = trusting(presenting(&old, &credentials(&old, forged, now())), &[&old, &new]);
    let member = trusting(node(&new, 2), &[&old, &new]);
    let admitted = handshake(&forged, &member, 2).await.unwrap().unwrap();
    assert!(old.root().has_issued(&admitted) && !new.root().has_issued(&admitted));
    let mut closed = pin!(member.distrusted(admitted));
    let mut context = Context::from_waker(Waker::noop());
    assert!(closed.as_mut().poll(&mut context).is_pending());

    member.set_roots(vec![new.root().clone()]).unwrap();

    assert!(closed.poll(&mut context).is_ready(), "the open connection survives");
    let error = handshake(&forged, &member, 2).await.unwrap_err();
    assert!(error.contains("UnknownCA"), "{error}");
    let error = handshake(&member, &forged, 1).await.unwrap_err();
    assert!(error.contains("unknown issuer"), "{error}");
    handshake(&node(&new, 1), &member, 2).await.unwrap();
}

#[tokio::test]
async fn old_ca_cannot_pose_as_new_through_intermediate() {
    let [old, new] = authorities();
    let (_, parsed) = X509Certificate::from_der(new.root().der()).unwrap();
    let name = parsed.subject().iter_common_name().next().unwrap().as_str().unwrap();
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let (key, old_key) = (NodeKey::generate().unwrap().0, KeyPair::from_pem(&old.key_pem()).unwrap());
    let issuer = Issuer::from_ca_cert_der(old.root().certificate(), old_key).unwrap();
    let intermediate = Root::new(parameters.signed_by(&key, &issuer).unwrap().der().to_vec()).unwrap();
    let intermediate = Authority::load(intermediate, &key.serialize_pem()).unwrap();
    let shown = credentials(&intermediate, subject(1, CLUSTER), now());
    assert!(new.root().has_issued(&shown.identity()));

    let forged = presenting(&new, &shown);
    handshake(&forged, &trusting(node(&new, 2), &[&old, &new]), 2).await.unwrap_err();
}

#[test]
fn interrupted_retirement_is_readable_and_resumes() {
    let [old, new] = authorities();
    for steps_done in 0..4 {
        let dir = tempfile::tempdir().unwrap();
        let files = KeyFiles::below(dir.path());
        files.save_authority(&old).unwrap();
        files.save_next_authority(&new).unwrap();
        files.trust(new.root()).unwrap();
        let key = files.rotation_key(new.root()).unwrap();
        let certificate = new.issue(&key.signing_request().unwrap(), subject(1, CLUSTER), now()).unwrap();
        files.save_credentials(&key, &certificate).unwrap();
        let steps: [&dyn Fn(); 3] = [
            &|| std::fs::remove_file(files.dir().join("ca.key")).unwrap(),
            &|| files.save_root(new.root()).unwrap(),
            &|| files.save_authority(&new).unwrap(),
        ];
        for step in &steps[..steps_done] {
            step();
        }
        files.authority().unwrap();
        assert_eq!(&files.credentials().unwrap().unwrap().certified.cert[1], new.root().certificate());

        for _ in 0..2 {
            files.retire_all_but(new.root()).unwrap();
            assert_eq!(files.trusted_roots().unwrap(), [new.root().clone()]);
            assert_eq!(files.authority().unwrap().unwrap().root(), new.root());
            assert!(files.authority_of(old.root()).unwrap().is_none());
            assert_eq!(std::fs::read_dir(files.dir()).unwrap().count(), 3);
        }
    }
}
