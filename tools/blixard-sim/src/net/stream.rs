//! Byte stream connections between two nodes, for gRPC.
//!
//! A connection runs in the caller's runtime. Bytes arrive delayed and in order, or the connection breaks. They are
//! left out of the network digest, because HTTP headers contain the real date.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use blixard_core::ports::peer::PeerAddress;
use blixard_model::NodeId;
use blixard_server::CallingNode;
use bytes::Bytes;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, ReadBuf, duplex, split,
};
use tonic::transport::server::Connected;

use super::carry::{Connection, Pump};
use super::{Delivery, Net};

/// Buffer size at each end: larger than any response.
const WINDOW_BYTES: usize = 256 * 1024;
/// Maximum number of bytes per simulated message.
const PIECE_BYTES: usize = 16 * 1024;

/// One end of a connection.
#[derive(Debug)]
pub(crate) struct End {
    io: DuplexStream,
    peer: NodeId,
    _pump: Option<Pump>,
}

impl Net {
    /// Connects to a node's gRPC server.
    pub(crate) async fn connect(&self, from: NodeId, to: NodeId) -> io::Result<End> {
        let refused = |error| io::Error::new(io::ErrorKind::ConnectionRefused, error);
        let inbox = self.inbox(from, &PeerAddress { node: to, address: String::new() }).map_err(refused)?;
        let round_trip = self.lock().rng.millis(2, 10);
        tokio::time::sleep(round_trip).await;
        let there = Connection::new(self.clone(), from, to);
        let (near, inner_near) = duplex(WINDOW_BYTES);
        let (far, inner_far) = duplex(WINDOW_BYTES);
        let far = End { io: far, peer: from, _pump: None };
        inbox
            .send(Delivery::Stream { end: far })
            .map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused))?;
        let (near_reads, near_writes) = split(inner_near);
        let (far_reads, far_writes) = split(inner_far);
        let back = there.reverse();
        let pump = Pump::start(async move {
            tokio::select! {
                biased;
                () = there.broken() => {}
                () = carry(near_reads, &there, far_writes) => {}
                () = carry(far_reads, &back, near_writes) => {}
            }
        });
        Ok(End { io: near, peer: to, _pump: Some(pump) })
    }
}

/// Copies bytes until one end is closed. Never returns once a message is lost.
async fn carry(mut from: impl AsyncRead + Unpin, way: &Connection, mut to: impl AsyncWrite + Unpin) {
    let mut piece = vec![0; PIECE_BYTES];
    let mut before = Duration::ZERO;
    loop {
        let Ok(length) = from.read(&mut piece).await else { return };
        let Some(bytes) = piece.get(..length).filter(|bytes| !bytes.is_empty()) else { return };
        let Some(stamped) = way.send(Bytes::new(), &mut before) else { break };
        if way.arrive(stamped).await.is_none() {
            break;
        }
        if to.write_all(bytes).await.is_err() {
            return;
        }
    }
    std::future::pending::<()>().await;
}

impl AsyncRead for End {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, out)
    }
}

impl AsyncWrite for End {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

/// Identifies the caller, as its certificate would.
impl Connected for End {
    type ConnectInfo = CallingNode;

    fn connect_info(&self) -> CallingNode {
        CallingNode(self.peer)
    }
}
