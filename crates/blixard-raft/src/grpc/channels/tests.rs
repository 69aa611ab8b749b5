//! Tests the backoff, without connecting.

use super::*;
use crate::grpc::PlainDialer;

fn channels() -> (Channels, PeerAddress) {
    let peer = PeerAddress { node: NodeId(2), address: "127.0.0.1:1".to_owned() };
    (Channels::new(Arc::new(PlainDialer)), peer)
}

async fn pass(millis: u64) {
    tokio::time::advance(Duration::from_millis(millis)).await;
}

#[tokio::test(start_paused = true)]
async fn backoff_doubles_up_to_maximum() {
    let (channels, peer) = channels();
    let link = channels.link(&peer, ChannelKind::Calls).unwrap();
    for delay in [10, 20, 40, 80, 160, 250, 250, 250] {
        link.failed("refused");
        pass(delay - 1).await;
        let during_backoff = channels.link(&peer, ChannelKind::Calls).map(drop);
        let reason = "backing off after a failure: refused".to_owned();
        assert_eq!(during_backoff, Err(PeerError::Unreachable { node: NodeId(2), reason }), "{delay}");
        pass(1).await;
        channels.link(&peer, ChannelKind::Calls).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn success_resets_backoff() {
    let (channels, peer) = channels();
    let link = channels.link(&peer, ChannelKind::Calls).unwrap();
    for _ in 0..10 {
        link.failed("refused");
    }
    link.worked();
    channels.link(&peer, ChannelKind::Calls).unwrap();
    link.failed("refused");
    pass(10).await;
    channels.link(&peer, ChannelKind::Calls).unwrap();
}

#[tokio::test(start_paused = true)]
async fn backoff_is_per_kind_and_address() {
    let (channels, peer) = channels();
    channels.link(&peer, ChannelKind::Calls).unwrap().failed("refused");
    channels.link(&peer, ChannelKind::Append).unwrap();
    let moved = PeerAddress { address: "127.0.0.1:2".to_owned(), ..peer.clone() };
    channels.link(&moved, ChannelKind::Calls).unwrap();
    channels.forget(peer.node);
    channels.link(&peer, ChannelKind::Calls).unwrap();
}

#[tokio::test]
async fn invalid_address_is_rejected() {
    let (channels, peer) = channels();
    for address in ["", "no spaces here", "::"] {
        let bad = PeerAddress { address: address.to_owned(), ..peer.clone() };
        let Err(PeerError::Unreachable { reason, .. }) = channels.link(&bad, ChannelKind::Calls) else {
            panic!("{address:?}")
        };
        assert!(reason.contains("host:port"), "{reason}");
    }
}
