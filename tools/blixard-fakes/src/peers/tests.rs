//! Runs the peer transport contract against the hub.

use async_trait::async_trait;
use blixard_core::ports::peer::{PeerAddress, SharedPeerEndpoint, SharedPeerTransport};
use blixard_model::NodeId;

use super::PeerHub;
use super::contract::{self, Fixture};

struct OnHub(PeerHub);

#[async_trait]
impl Fixture for OnHub {
    async fn plug(&self, endpoint: SharedPeerEndpoint) -> anyhow::Result<(SharedPeerTransport, PeerAddress)> {
        self.0.plug(NodeId(2), endpoint);
        let peer = PeerAddress { node: NodeId(2), address: String::new() };
        Ok((self.0.transport(NodeId(1)), peer))
    }

    fn nowhere(&self) -> PeerAddress {
        PeerAddress { node: NodeId(9), address: String::new() }
    }
}

#[tokio::test]
async fn hub_satisfies_peer_transport_contract() {
    contract::check(&OnHub(PeerHub::default())).await.unwrap();
}
