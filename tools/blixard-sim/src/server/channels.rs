//! gRPC channels between simulated nodes, over connections of the simulated network.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use blixard_model::NodeId;
use blixard_server::PeerChannels;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use crate::net::Net;

/// Connect and keep-alive timeout. It works as in production, but is shorter.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Channels from one node, created on first use.
pub(crate) struct Channels {
    net: Net,
    from: NodeId,
    made: Mutex<BTreeMap<NodeId, Channel>>,
}

impl Channels {
    pub(crate) fn new(net: Net, from: NodeId) -> Self {
        Self { net, from, made: Mutex::default() }
    }

    /// Returns a shared channel that connects lazily.
    pub(crate) fn to(&self, node: NodeId) -> Channel {
        let mut made = self.made.lock();
        made.entry(node).or_insert_with(|| self.make(node)).clone()
    }

    /// Returns a new, unshared channel.
    pub(crate) fn make(&self, node: NodeId) -> Channel {
        let (net, from) = (self.net.clone(), self.from);
        let connect = service_fn(move |_| {
            let net = net.clone();
            async move { net.connect(from, node).await.map(TokioIo::new) }
        });
        Endpoint::from_static("http://node.simulated")
            .connect_timeout(TIMEOUT)
            .http2_keep_alive_interval(TIMEOUT)
            .keep_alive_timeout(TIMEOUT)
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(connect)
    }
}

#[async_trait]
impl PeerChannels for Channels {
    async fn channel(&self, node: NodeId) -> Result<Channel, Status> {
        Ok(self.to(node))
    }
}
