//! Requests a file's blocks from a host that is fetching it too, and from its sources if that host fails or is slow.

use blixard_api::v1::block_request::{Blocks, Request};
use blixard_core::store::relay::{RelayMonitor, Route};
use blixard_core::store::transfer::PathIndex;
use blixard_model::NodeId;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{DeltaError, Pool};

pub(super) struct Sources<'a> {
    /// The peers that have the whole file.
    pub(super) complete: &'a Pool,
    relay: Option<Pool>,
    monitor: Mutex<RelayMonitor>,
    begun: Instant,
}

impl<'a> Sources<'a> {
    pub(super) fn new(complete: &'a Pool, relay: Option<NodeId>) -> Self {
        Self {
            complete,
            relay: relay.map(|node| complete.for_relay(node)),
            monitor: Mutex::default(),
            begun: Instant::now(),
        }
    }

    pub(super) async fn blocks(&self, path: PathIndex, numbers: Vec<u32>) -> Result<Bytes, DeltaError> {
        let request = Request::Blocks(Blocks { numbers, compress: false });
        let monitor = || self.monitor.lock();
        let sent = self.begun.elapsed();
        let route = monitor().route(sent);
        if route == Route::Relay
            && let Some(relay) = &self.relay
            && let Ok(response) = relay.call(path, request.clone()).await
        {
            monitor().relayed(response.data.len() as u64);
            return Ok(response.data);
        }
        let data = self.complete.call(path, request).await?.data;
        if route == Route::Probe {
            let mut monitor = monitor();
            monitor.probed(data.len() as u64, sent, self.begun.elapsed());
            if let Some(relay) = &self.relay
                && monitor.route(sent) == Route::Source
            {
                relay.abandon();
            }
        }
        Ok(data)
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.complete.received_bytes() + self.relay.as_ref().map_or(0, Pool::received_bytes)
    }
}
