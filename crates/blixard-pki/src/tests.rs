//! Tests real TLS handshakes over an in-memory pipe.

mod joining;
mod rotation;

use std::assert_matches;
use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use blixard_model::time::UnixMillis;
use blixard_model::{CertificateSerial, ClusterId, NodeId, Sha256Hash};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

use super::*;

const CLUSTER: ClusterId = ClusterId([7; 16]);
const DAY_MS: u64 = 24 * 3600 * 1000;

/// rustls uses the system clock.
#[expect(clippy::disallowed_methods, reason = "rustls checks dates against it")]
fn now() -> UnixMillis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    UnixMillis(u64::try_from(since.as_millis()).unwrap())
}

/// Admits all certificates except these.
#[derive(Debug, Default)]
struct Gate(Mutex<BTreeSet<CertificateSerial>>);

impl PeerGate for Gate {
    fn admits(&self, peer: &PeerIdentity) -> Result<(), PeerRefusal> {
        let revoked = self.0.lock().contains(&peer.serial);
        if revoked { Err(PeerRefusal::Removed(peer.node)) } else { Ok(()) }
    }

    /// Nodes up to 9 are known members.
    fn counts(&self, peer: &PeerIdentity) -> bool {
        self.admits(peer).is_ok() && peer.node.0 <= 9
    }
}

fn subject(node: u64, cluster: ClusterId) -> Subject {
    Subject { node: NodeId(node), cluster, serial: CertificateSerial(node + 200), server: node == 1 }
}

fn credentials(authority: &Authority, subject: Subject, at: UnixMillis) -> Credentials {
    let key = NodeKey::generate().unwrap();
    let certificate = authority.issue(&key.signing_request().unwrap(), subject, at).unwrap();
    Credentials::new(&key, &certificate, authority.root()).unwrap()
}

fn node(authority: &Authority, id: u64) -> MutualTls {
    with_gate(authority, id, Arc::default())
}

/// A node that trusts `authority`, even if another one has issued its certificate.
fn presenting(authority: &Authority, credentials: &Credentials) -> MutualTls {
    MutualTls::new(authority.root(), credentials, Arc::new(Gate::default())).unwrap()
}

fn with_gate(authority: &Authority, id: u64, gate: Arc<Gate>) -> MutualTls {
    let credentials = credentials(authority, subject(id, CLUSTER), now());
    MutualTls::new(authority.root(), &credentials, gate).unwrap()
}

/// Performs a handshake and a round trip. Returns the client's identity as the server sees it, or the first error.
async fn handshake(
    client: &MutualTls,
    server: &MutualTls,
    expected: u64,
) -> Result<Option<PeerIdentity>, String> {
    let (near, far) = duplex(64 << 10);
    let answer = async {
        let (mut stream, peer) = server.accept(far).await.map_err(|error| text(&error))?;
        let mut word = [0; 4];
        stream.read_exact(&mut word).await.map_err(|error| error.to_string())?;
        stream.write_all(&word).await.map_err(|error| error.to_string())?;
        Ok(peer)
    };
    let ask = async {
        let mut stream = client.connect(near, NodeId(expected)).await.map_err(|error| text(&error))?;
        stream.write_all(b"word").await.map_err(|error| error.to_string())?;
        stream.read_exact(&mut [0; 4]).await.map_err(|error| error.to_string())?;
        Ok::<_, String>(())
    };
    let (asked, answered) = tokio::join!(ask, answer);
    asked.map_err(|error| format!("client: {error}"))?;
    answered.map_err(|error: String| format!("server: {error}"))
}

fn text(error: &HandshakeError) -> String {
    if error.is_unknown_issuer() { "unknown issuer".to_owned() } else { blixard_model::chain(error) }
}

#[tokio::test]
async fn nodes_of_one_cluster_authenticate_each_other() {
    let authority = Authority::create(CLUSTER, now()).unwrap();
    let (first, second) = (node(&authority, 1), node(&authority, 2));
    let peer = handshake(&first, &second, 2).await.unwrap().unwrap();
    assert_eq!((peer.node, peer.cluster, peer.serial), (NodeId(1), CLUSTER, CertificateSerial(201)));
    let left = peer.not_after.since(now());
    assert!((364 * DAY_MS..=365 * DAY_MS).contains(&left), "{left}");
}

#[tokio::test]
async fn client_rejects_unexpected_node() {
    let authority = Authority::create(CLUSTER, now()).unwrap();
    let error = handshake(&node(&authority, 1), &node(&authority, 2), 3).await.unwrap_err();
    assert!(error.starts_with("client:") && error.contains("not valid for name"), "{error}");
}

#[tokio::test]
async fn both_sides_reject_foreign_ca() {
    let [ours, theirs] = [(), ()].map(|()| Authority::create(CLUSTER, now()).unwrap());
    let error = handshake(&node(&ours, 1), &node(&theirs, 2), 2).await.unwrap_err();
    assert!(error.contains("unknown issuer") || error.contains("BadSignature"), "{error}");
    let (near, far) = duplex(64 << 10);
    let trusting = node(&ours, 1);
    // This client trusts our CA, so that its own checks do not end the handshake first.
    let client = presenting(&ours, &credentials(&theirs, subject(1, CLUSTER), now()));
    let (accepted, _) = tokio::join!(trusting.accept(far), client.connect(near, NodeId(1)));
    assert!(accepted.is_err(), "a certificate of another CA was accepted");
}

#[tokio::test]
async fn removed_node_is_rejected_as_revoked() {
    let authority = Authority::create(CLUSTER, now()).unwrap();
    let gate = Arc::new(Gate::default());
    let (first, second) = (node(&authority, 1), with_gate(&authority, 2, Arc::clone(&gate)));
    handshake(&first, &second, 2).await.unwrap();
    // An earlier session must not be resumed past the gate.
    gate.0.lock().insert(CertificateSerial(201));
    let error = handshake(&first, &second, 2).await.unwrap_err();
    assert!(error.contains("CertificateRevoked"), "{error}");
    let error = handshake(&second, &first, 1).await.unwrap_err();
    assert!(error.starts_with("client:") && error.contains("Revoked"), "{error}");
    // The rejected side can distinguish this from a lost connection.
    let (near, far) = duplex(64 << 10);
    let ask = async {
        let mut stream = first.connect(near, NodeId(2)).await.unwrap();
        stream.read_exact(&mut [0; 4]).await.unwrap_err()
    };
    let (refused, _) = tokio::join!(ask, second.accept(far));
    assert!(crate::is_certificate_revoked(&refused), "{refused:?}");
}

#[tokio::test]
async fn expired_or_foreign_cluster_certificate_is_rejected() {
    let authority = Authority::create(CLUSTER, now()).unwrap();
    let second = node(&authority, 2);
    let old = UnixMillis(now().0 - 366 * DAY_MS);
    // Node 10 is not a known member.
    let expired = credentials(&authority, subject(10, CLUSTER), old);
    let foreign = credentials(&authority, subject(1, ClusterId([8; 16])), now());
    for wrong in [expired, foreign] {
        let (near, far) = duplex(64 << 10);
        let presenter = node(&authority, 1);
        presenter.replace(&wrong);
        let (accepted, _) = tokio::join!(second.accept(far), presenter.connect(near, NodeId(2)));
        assert!(accepted.is_err(), "{wrong:?} was accepted");
    }
}

#[tokio::test]
async fn renewed_certificate_is_used_for_next_handshake() {
    let authority = Authority::create(CLUSTER, now()).unwrap();
    let (first, second) = (node(&authority, 1), node(&authority, 2));
    let renewed = Subject { serial: CertificateSerial(u64::MAX), ..subject(1, CLUSTER) };
    first.replace(&credentials(&authority, renewed, now()));
    assert_eq!(handshake(&first, &second, 2).await.unwrap().unwrap().serial, CertificateSerial(u64::MAX));
}

#[tokio::test]
async fn joining_client_trusts_only_token_fingerprint() {
    let authority = Authority::create(CLUSTER, now()).unwrap();
    let server = node(&authority, 1);
    for (fingerprint, welcome) in [(authority.root().fingerprint(), true), (Sha256Hash::of(b"no"), false)] {
        let (near, far) = duplex(64 << 10);
        let (accepted, joined) = tokio::join!(server.accept(far), joining_client(fingerprint, &[], near));
        assert_eq!(joined.is_ok(), welcome);
        if welcome {
            assert_eq!(accepted.unwrap().1, None);
        }
    }
}

#[test]
fn invalid_signing_request_is_rejected() {
    let authority = Authority::create(CLUSTER, now()).unwrap();
    let SigningRequest(mut bytes) = NodeKey::generate().unwrap().signing_request().unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    for bytes in [bytes, Vec::new(), b"garbage".to_vec()] {
        let refused = authority.issue(&SigningRequest(bytes), subject(1, CLUSTER), now());
        assert_matches!(refused, Err(IssueError::Request(_)));
    }
}

#[test]
fn credentials_require_matching_node_certificate() {
    let authority = Authority::create(CLUSTER, now()).unwrap();
    let request = NodeKey::generate().unwrap().signing_request().unwrap();
    let certificate = authority.issue(&request, subject(1, CLUSTER), now()).unwrap();
    let other = Credentials::new(&NodeKey::generate().unwrap(), &certificate, authority.root());
    assert_matches!(other, Err(CredentialsError::Mismatch(_)));
    // The CA certificate names no node.
    let credentials =
        Credentials::new(&NodeKey::generate().unwrap(), authority.root().der(), authority.root());
    assert_matches!(credentials, Err(CredentialsError::Certificate(PeerCertificateError::Name)));
}

#[test]
fn key_files_are_private_and_round_trip() {
    let dir = tempfile::tempdir().unwrap();
    let files = KeyFiles::below(dir.path());
    assert!(files.root().unwrap().is_none() && files.authority().unwrap().is_none());
    assert!(files.credentials().unwrap().is_none());
    let authority = Authority::create(CLUSTER, now()).unwrap();
    files.save_authority(&authority).unwrap();
    let again = files.authority().unwrap().unwrap();
    assert_eq!(again.root(), authority.root());

    let key = files.next_key().unwrap();
    let request = key.signing_request().unwrap();
    // An interrupted join reuses its key.
    assert_eq!(files.next_key().unwrap().0.serialize_der(), key.0.serialize_der());
    let certificate = again.issue(&request, subject(3, CLUSTER), now()).unwrap();
    files.save_credentials(&key, &certificate).unwrap();
    assert_eq!(files.next_key().unwrap().0.serialize_der(), key.0.serialize_der());
    files.remove_next_key().unwrap();
    let PeerIdentity { node, server, .. } = files.credentials().unwrap().unwrap().identity();
    assert_eq!((node, server), (NodeId(3), false));
    assert!(credentials(&authority, subject(1, CLUSTER), now()).identity().server);
    assert_ne!(files.next_key().unwrap().0.serialize_der(), key.0.serialize_der());

    let pki = dir.path().join("pki");
    let mode = |path: &std::path::Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&pki), 0o700);
    for entry in std::fs::read_dir(&pki).unwrap() {
        assert_eq!(mode(&entry.unwrap().path()), 0o600);
    }
    std::fs::write(pki.join("node.pem"), "nothing").unwrap();
    assert_matches!(files.credentials(), Err(FileError::NoCertificate(_)));
}

#[test]
fn mismatched_ca_key_is_rejected() {
    let [first, second] = [(), ()].map(|()| Authority::create(CLUSTER, now()).unwrap());
    let mixed = Authority::load(first.root().clone(), &second.key_pem());
    assert_matches!(mixed, Err(AuthorityError::Mismatch));
}

#[test]
fn token_round_trips_and_debug_hides_secret() {
    let token = JoinToken {
        secret: TokenSecret([9; 32]),
        fingerprint: Sha256Hash::of(b"authority"),
        addresses: vec!["n1.example.org:7440".parse().unwrap(), "[fd00::1]:7440".parse().unwrap()],
        pins: Vec::new(),
    };
    let shown = token.to_string();
    assert_eq!(format!(" {shown}\n").parse::<JoinToken>().unwrap(), token);
    assert_eq!(format!("\u{feff}\"{shown}\"\r\n").parse::<JoinToken>().unwrap(), token);
    assert!(!format!("{token:?}").contains(", 9, "));
    let mut table = String::new();
    let (begin, _) = shown.rsplit_once('.').unwrap();
    for wrong in ["", "blixard2.a.b.c", "blixard1.a", "blixard1.a.b.n1:1", &shown.replace("n1", "n 1"), begin]
    {
        table += &format!("{}\n", wrong.parse::<JoinToken>().unwrap_err());
    }
    insta::assert_snapshot!(table, @r"
    invalid join token: it must begin with `blixard1.` (create one with `blixard cluster token create`, and for a rejoin add `--node NAME`)
    invalid join token: it must begin with `blixard1.` (create one with `blixard cluster token create`, and for a rejoin add `--node NAME`)
    the join token is incomplete: expected blixard1.SECRET.FINGERPRINT.ADDRESS
    the secret in the join token is damaged
    the join token contains an invalid address
    the join token contains an invalid address
    ");
}

#[test]
fn node_name_has_one_canonical_form() {
    let name = node_dns_name(NodeId(12), CLUSTER);
    assert_eq!(crate::peer::parse_node_dns_name(&name), Some((NodeId(12), CLUSTER)));
    for wrong in ["node-012", "node-+12", "node-", "nod-12"] {
        let name = name.replace("node-12", wrong);
        assert_eq!(crate::peer::parse_node_dns_name(&name), None, "{name}");
    }
}

#[tokio::test]
async fn expired_certificate_is_accepted_only_from_members() {
    let long_ago = UnixMillis(now().0 - 400 * DAY_MS);
    let authority = Authority::create(CLUSTER, long_ago).unwrap();
    let old = |authority: &Authority, id: u64, gate: Arc<Gate>| {
        let credentials = credentials(authority, subject(id, CLUSTER), long_ago);
        MutualTls::new(authority.root(), &credentials, gate).unwrap()
    };
    let (first, second) = (old(&authority, 1, Arc::default()), old(&authority, 2, Arc::default()));
    // The whole cluster was offline.
    let peer = handshake(&first, &second, 2).await.unwrap().unwrap();
    assert!(peer.not_after < now());
    // Unknown nodes are rejected by both sides, and so are removed ones.
    let unknown = old(&authority, 10, Arc::default());
    let error = handshake(&unknown, &second, 2).await.unwrap_err();
    assert!(error.contains("xpired"), "{error}");
    let error = handshake(&second, &unknown, 10).await.unwrap_err();
    assert!(error.starts_with("client:") && error.contains("xpired"), "{error}");
    let knowing = Arc::new(Gate(Mutex::new([CertificateSerial(201)].into())));
    assert!(handshake(&first, &old(&authority, 2, knowing), 2).await.is_err(), "the node was removed");
    // Only the validity period is waived.
    let other = Authority::create(CLUSTER, long_ago).unwrap();
    assert!(handshake(&old(&other, 1, Arc::default()), &second, 2).await.is_err(), "another CA");
    assert!(handshake(&first, &second, 3).await.is_err(), "another node");
}

#[tokio::test]
async fn premature_certificate_is_accepted_only_from_members() {
    let authority = Authority::create(CLUSTER, now()).unwrap();
    let ahead = UnixMillis(now().0 + 400 * DAY_MS);
    let early = |id: u64| presenting(&authority, &credentials(&authority, subject(id, CLUSTER), ahead));
    let (member, unknown, other) = (early(1), early(10), node(&authority, 2));
    let peer = handshake(&member, &other, 2).await.unwrap().unwrap();
    assert!(peer.not_before > now());
    handshake(&other, &member, 1).await.unwrap();
    let error = handshake(&other, &unknown, 10).await.unwrap_err();
    assert!(error.starts_with("client:") && error.contains("not valid yet"), "{error}");
    assert!(handshake(&unknown, &other, 2).await.is_err(), "its serial number is unknown");
}
