//! Tests with real sockets that unauthenticated peers cannot lock members out.

use blixard_core::ports::Clock as _;
use blixard_model::{CertificateSerial, ClusterId, NodeId};
use blixard_pki::{Authority, Credentials, NodeKey, PeerRefusal, Subject, joining_client};
use tokio::io::AsyncReadExt as _;
use tokio::task::JoinSet;

use super::*;
use crate::system::SystemClock;

const CLUSTER: ClusterId = ClusterId([7; 16]);

#[derive(Debug)]
pub(crate) struct AdmitAll;

impl PeerGate for AdmitAll {
    fn admits(&self, _: &PeerIdentity) -> Result<(), PeerRefusal> {
        Ok(())
    }

    fn counts(&self, _: &PeerIdentity) -> bool {
        true
    }
}

/// rustls checks certificates against the real time.
pub(crate) fn authority() -> Authority {
    Authority::create(CLUSTER, SystemClock.wall()).unwrap()
}

pub(crate) fn node(authority: &Authority, id: u64) -> MutualTls {
    let key = NodeKey::generate().unwrap();
    let subject = Subject { node: NodeId(id), cluster: CLUSTER, serial: CertificateSerial(id), server: true };
    let certificate = authority.issue(&key.signing_request().unwrap(), subject, SystemClock.wall()).unwrap();
    let credentials = Credentials::new(&key, &certificate, authority.root()).unwrap();
    MutualTls::new(authority.root(), &credentials, Arc::new(AdmitAll)).unwrap()
}

/// A listener and its incoming connections.
struct Fixture {
    authority: Authority,
    tls: MutualTls,
    address: SocketAddr,
    incoming: Incoming,
    _accepting: JoinSet<()>,
}

async fn fixture() -> Fixture {
    let authority = authority();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let tls = node(&authority, 1);
    let (incoming, accept) = incoming(listener, tls.clone(), Arc::new(AdmitAll));
    Fixture { authority, tls, address, incoming, _accepting: JoinSet::from_iter([accept]) }
}

impl Fixture {
    /// Connects as node 2 and checks that it is accepted.
    async fn connect_member(&mut self) {
        let tls = node(&self.authority, 2);
        let stream = TcpStream::connect(self.address).await.unwrap();
        let connected = tls.connect(stream, NodeId(1));
        let (connected, arrived) = tokio::join!(connected, self.incoming.members.next());
        connected.unwrap();
        let PeerInfo(peer) = arrived.unwrap().unwrap().connect_info();
        assert_eq!(peer.unwrap().node, NodeId(2));
    }
}

#[tokio::test]
async fn connection_from_retired_ca_is_closed() {
    let mut fixture = fixture().await;
    let (member, stream) = (node(&fixture.authority, 2), TcpStream::connect(fixture.address).await.unwrap());
    let (connected, arrived) =
        tokio::join!(member.connect(stream, NodeId(1)), fixture.incoming.members.next());
    let (_connected, mut arrived) = (connected.unwrap(), arrived.unwrap().unwrap());
    assert!(arrived.read(&mut [0; 1]).now_or_never().is_none());
    fixture.tls.set_roots(vec![authority().root().clone()]).unwrap();
    let closed = arrived.read(&mut [0; 1]).now_or_never().unwrap().unwrap_err();
    assert_eq!(closed.kind(), io::ErrorKind::ConnectionAborted);
}

#[tokio::test]
async fn idle_handshakes_do_not_block_members() {
    let mut fixture = fixture().await;
    let mut silent = Vec::new();
    for _ in 0..HANDSHAKES.per_address + 10 {
        silent.push(TcpStream::connect(fixture.address).await.unwrap());
    }
    fixture.connect_member().await;
    // The oldest connection was evicted.
    assert_eq!(silent[0].read(&mut [0; 1]).await.unwrap_or_default(), 0);
}

#[tokio::test]
async fn unauthenticated_connections_do_not_block_new_peers() {
    let mut fixture = fixture().await;
    let mut unauthenticated = Vec::new();
    for _ in 0..UNAUTHENTICATED.total + 10 {
        let stream = TcpStream::connect(fixture.address).await.unwrap();
        let connected = joining_client(fixture.authority.root().fingerprint(), &[], stream);
        let (connected, arrived) = tokio::join!(connected, fixture.incoming.unauthenticated.next());
        unauthenticated.push((connected.unwrap(), arrived.unwrap().unwrap()));
    }
    fixture.connect_member().await;
    let (_, first) = &mut unauthenticated[0];
    assert!(first.read(&mut [0; 1]).await.is_err(), "the first connection was not evicted");
}
