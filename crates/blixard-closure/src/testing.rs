//! Set-up that the unit tests share.

use std::{future, io};

use blixard_core::ports::Clock;
use blixard_core::time::{BootMillis, RawMillis, UnixMillis};
use futures_util::{Stream, StreamExt as _, stream};
use hyper_util::rt::TokioIo;
use rustix::time::{ClockId, clock_gettime};
use tokio::io::DuplexStream;
use tonic::transport::{Channel, Endpoint};

pub(crate) struct Monotonic;

impl Clock for Monotonic {
    fn wall(&self) -> UnixMillis {
        UnixMillis(0)
    }

    fn boot(&self) -> BootMillis {
        let now = clock_gettime(ClockId::Monotonic);
        BootMillis(u64::try_from(now.tv_sec * 1000 + now.tv_nsec / 1_000_000).unwrap())
    }

    fn raw(&self) -> RawMillis {
        RawMillis(0)
    }
}

/// Returns a channel in memory, and the incoming connections of its server.
pub(crate) fn in_memory(
    endpoint: &Endpoint,
) -> (Channel, impl Stream<Item = io::Result<DuplexStream>> + use<>) {
    let (client, server) = tokio::io::duplex(64 << 10);
    let mut client = Some(client);
    let connect = tower::service_fn(move |_| {
        let client = client.take().map(TokioIo::new).ok_or(io::ErrorKind::NotConnected);
        future::ready(client.map_err(io::Error::from))
    });
    // Keep the server running after its only connection is accepted.
    let incoming = stream::iter([Ok(server)]).chain(stream::pending());
    (endpoint.connect_with_connector_lazy(connect), incoming)
}
