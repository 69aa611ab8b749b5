//! Tests to which nodes a joining machine reveals its token.

use blixard_model::NodeAddress;

use super::*;

/// Connects as a joining machine to a node that presents `shown`.
async fn join(authority: &Authority, shown: &Credentials, pins: &[KeyPin]) -> Result<(), String> {
    let peer = presenting(authority, shown);
    let (near, far) = duplex(64 << 10);
    let (_, joined) =
        tokio::join!(peer.accept(far), joining_client(authority.root().fingerprint(), pins, near));
    joined.map(drop).map_err(|error| error.to_string())
}

#[tokio::test]
async fn host_cannot_collect_token() {
    let authority = Authority::create(CLUSTER, now()).unwrap();
    let host = credentials(&authority, subject(2, CLUSTER), now());
    assert_eq!(join(&authority, &host, &[]).await.unwrap_err(), "node 2 is not a server");
}

#[tokio::test]
async fn holder_of_ca_key_cannot_collect_pinned_token() {
    let authority = Authority::create(CLUSTER, now()).unwrap();
    let [real, forged] = [(), ()].map(|()| credentials(&authority, subject(1, CLUSTER), now()));
    let pins = [KeyPin::of(Sha256Hash::of(b"another server")), KeyPin::of(real.identity().key)];
    join(&authority, &real, &pins).await.unwrap();
    let error = join(&authority, &forged, &pins).await.unwrap_err();
    assert_eq!(error, "the join token does not list the key of node 1; create a new token");
    // A token from an older server does not protect against this.
    join(&authority, &forged, &[]).await.unwrap();
}

#[test]
fn pins_round_trip_and_parse_as_addresses() {
    let token = JoinToken {
        secret: TokenSecret([9; 32]),
        fingerprint: Sha256Hash::of(b"authority"),
        addresses: vec!["n1:7440".parse().unwrap()],
        pins: vec![KeyPin::of(Sha256Hash([1; 32])), KeyPin::of(Sha256Hash([2; 32]))],
    };
    let text = token.to_string();
    assert_eq!(text.parse::<JoinToken>().unwrap(), token);
    // Older releases parse every entry as an address.
    for entry in text.splitn(4, '.').last().unwrap().split(',') {
        entry.parse::<NodeAddress>().unwrap();
    }
    let damaged = text.replace("key-02", "key-").parse::<JoinToken>();
    assert_eq!(damaged, Err(JoinTokenError::Damaged { part: "server key" }));
}
