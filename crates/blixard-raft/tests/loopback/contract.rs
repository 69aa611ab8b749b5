//! Tests that the gRPC transport satisfies the port's contract and detects unresponsive peers.

use std::assert_matches;
use std::sync::Arc;

use blixard_core::ports::peer::{PeerCall, PeerError, PeerTransport as _};
use blixard_fakes::peers::contract::{self, Echo, TIMEOUT};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};

use crate::fixture::{OnLoopback, Proxy, transport};

#[tokio::test]
async fn grpc_transport_satisfies_contract() {
    contract::check(&OnLoopback::default()).await.unwrap();
}

#[tokio::test]
async fn stalled_peer_is_detected_and_reconnected() {
    let fixture = OnLoopback::default();
    let peer = fixture.serve(Arc::new(Echo)).await.unwrap();
    let proxy = Proxy::before(&peer).await.unwrap();
    let transport = transport();
    let mut messages = tokio::sync::mpsc::unbounded_channel::<Bytes>();
    let sent = stream::poll_fn(move |context| messages.1.poll_recv(context));
    let mut answers = transport.append(proxy.peer(), sent.boxed()).await.unwrap();
    messages.0.send(Bytes::from_static(b"one")).unwrap();
    assert_eq!(answers.next().await.unwrap().unwrap(), "one");
    transport.call(proxy.peer(), PeerCall::Heartbeat, Bytes::new()).await.unwrap();

    proxy.fall_silent();
    messages.0.send(Bytes::from_static(b"two")).unwrap();

    let broken = tokio::time::timeout(TIMEOUT, answers.next()).await.unwrap().unwrap();
    assert_matches!(broken, Err(PeerError::Broken { .. }));

    proxy.speak();
    let again = async {
        while transport.call(proxy.peer(), PeerCall::Heartbeat, Bytes::new()).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, again).await.unwrap();
}
