//! Fetches paths from one peer. Requests are pipelined, a broken stream is retried, and a peer that sends invalid data
//! is dropped.

use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use blixard_api::v1::closure_service_client::ClosureServiceClient;
use blixard_api::v1::{FetchRequest, NarPart, fetch_request};
use blixard_convert::fetch_closure;
use blixard_core::store::transfer::{NextRequest, PeerFault, PeerIndex, PeerRetry, WINDOW_PATHS};
use blixard_model::NodeId;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::broken;
use super::session::FetchSession;
use crate::import::ImporterOrder;
use crate::import::client::{FrameWriter, Pipe};
use crate::limits::{ANSWER_MAX, STALLED_AFTER};
use crate::nar::parse::{Chunk, NarStream, PiecesError, read_pieces};

/// Fetches store paths from one peer until the closure is complete or the peer is excluded for failing.
pub(super) async fn run(session: Arc<FetchSession>, index: PeerIndex, node: NodeId) {
    loop {
        let Err(fault) = stream(&session, index, node).await else { return };
        let parting = session.transfer().parted(index, fault.clone());
        session.changed();
        match parting {
            PeerRetry::Dropped => {
                let root = &session.closure.root;
                tracing::warn!(%node, %fault, %root, "dropping a peer from the closure fetch");
                return;
            }
            PeerRetry::Again { after_ms } => {
                tracing::info!(%node, %fault, "closure stream failed; retrying");
                tokio::time::sleep(Duration::from_millis(after_ms)).await;
            }
        }
    }
}

/// The store paths requested from a peer that have not arrived, and the bytes received of the first one.
#[derive(Default)]
struct Expected {
    paths: VecDeque<u32>,
    received: u64,
}

/// Fetches store paths over one gRPC stream from a peer, until all are imported.
async fn stream(session: &Arc<FetchSession>, index: PeerIndex, node: NodeId) -> Result<(), PeerFault> {
    let mut changes = session.changes();
    // Wait until there is a store path to request, to avoid opening an idle stream to the peer.
    while !session.transfer().has_work() {
        if changes.changed().await.is_err() {
            break;
        }
    }
    let channel = super::connect(session.access.as_ref(), node).await?;
    let (wants, requests) = mpsc::channel(WINDOW_PATHS + 1);
    let _ = wants.try_send(fetch_closure(&session.closure));
    let mut client = ClosureServiceClient::new(channel);
    // Request no path before the peer has responded. A requested path is reserved for this peer, and the peer responds
    // only when it is below its limit of concurrent uploads. Two hosts could otherwise deadlock, each holding the
    // upload slot that the other waits for.
    let answer = tokio::time::timeout(ANSWER_MAX, client.fetch(ReceiverStream::new(requests))).await;
    let late =
        |_| PeerFault::Broken(format!("the peer did not start serving within {} s", ANSWER_MAX.as_secs()));
    let parts = answer.map_err(late)?.map_err(broken)?.into_inner();

    let (chunks, received) = mpsc::channel(session.limits.chunks());
    let number = u8::try_from(index.0).unwrap_or(u8::MAX);
    let pipe = session.pipe.clone();
    let worker = tokio::task::spawn_blocking(move || parse_nars(pipe, number, received));
    let streamed = receive(session, index, parts, wants, chunks).await;
    match worker.await {
        Ok(Ok(StreamEnd::Malformed { path, reason })) => Err(lied(session, path, &reason)),
        Ok(Ok(StreamEnd::Drained)) => streamed,
        // The importer process has failed. It reports the cause, and the closure fetch ends with that error.
        Ok(Err(_)) | Err(_) => std::future::pending().await,
    }
}

async fn receive(
    session: &FetchSession,
    index: PeerIndex,
    mut parts: Streaming<NarPart>,
    wants: mpsc::Sender<FetchRequest>,
    chunks: mpsc::Sender<Chunk>,
) -> Result<(), PeerFault> {
    let mut expected = Expected::default();
    let mut changes = session.changes();
    loop {
        changes.mark_unchanged();
        if let Some(reason) = session.refusal(index) {
            return Err(PeerFault::Lied(reason));
        }
        if request_paths(session, index, &wants, &mut expected).is_break() {
            return Ok(());
        }
        tokio::select! {
            part = tokio::time::timeout(STALLED_AFTER, parts.message()), if !expected.paths.is_empty() => {
                let part = part.map_err(|_| {
                    PeerFault::Broken(format!("the peer has sent nothing for {} s", STALLED_AFTER.as_secs()))
                })?;
                let part = part.map_err(broken)?;
                let part = part.ok_or_else(|| PeerFault::Broken("the peer closed the stream".to_owned()))?;
                let chunk = expected.take(session, part)?;
                session.throttle.wait(chunk.data.len()).await;
                if chunks.send(chunk).await.is_err() {
                    return Ok(());
                }
            }
            _ = changes.changed() => {}
            // The NAR parser rejected the peer's data. Without this branch, a peer with no outstanding requests would
            // never be dropped, and its paths would not be requested from another.
            () = chunks.closed() => return Ok(()),
        }
    }
}

impl Expected {
    /// Accepts a part of a NAR from the peer if it belongs to the next expected store path.
    fn take(&mut self, session: &FetchSession, part: NarPart) -> Result<Chunk, PeerFault> {
        let NarPart { path, data, last } = part;
        if self.paths.front() != Some(&path) {
            return Err(PeerFault::Lied(format!("received a part of path {path} out of order")));
        }
        if data.is_empty() && !last {
            // Reject an empty NAR part, because a peer could otherwise send them indefinitely.
            return Err(lied(session, path, "a part is empty"));
        }
        self.received += data.len() as u64;
        let size = session.record(path).map_or_default(|record| record.nar_size);
        if self.received > size {
            return Err(lied(session, path, &format!("the NAR exceeds its declared {size} bytes")));
        }
        if last {
            self.paths.pop_front();
            self.received = 0;
        }
        Ok(Chunk { path, data, last })
    }
}

/// Requests store paths from a peer, up to its limit of outstanding requests. Breaks once the closure is complete.
fn request_paths(
    session: &FetchSession,
    index: PeerIndex,
    wants: &mpsc::Sender<FetchRequest>,
    expected: &mut Expected,
) -> ControlFlow<()> {
    loop {
        match session.transfer().ask(index) {
            NextRequest::Path(path) => {
                expected.paths.push_back(path);
                // The channel has room for all outstanding path requests. If the stream has closed, the receiving side
                // reports that.
                let request = Some(fetch_request::Request::Want(path));
                let _ = wants.try_send(FetchRequest { request });
            }
            NextRequest::Full | NextRequest::Nothing => return ControlFlow::Continue(()),
            NextRequest::Done => return ControlFlow::Break(()),
        }
    }
}

fn lied(session: &FetchSession, path: u32, reason: &str) -> PeerFault {
    let name = session.record(path).map_or_default(|record| record.path.to_string());
    PeerFault::Lied(format!("{name}: {reason}"))
}

/// Why the parsing of a peer's NAR stream ended.
enum StreamEnd {
    /// All data from the peer was read.
    Drained,
    /// The data is not a valid NAR.
    Malformed { path: u32, reason: String },
}

/// Parses the NARs of one peer stream, and passes them to the importer. Blocks. Fails if the importer closes its pipe.
fn parse_nars(pipe: Pipe, stream_id: u8, chunks: mpsc::Receiver<Chunk>) -> io::Result<StreamEnd> {
    let mut stream = NarStream::new(chunks);
    let mut writer = FrameWriter::new(pipe, stream_id);
    while let Some(path) = stream.next_nar() {
        writer.put(ImporterOrder::Begin(path))?;
        if let Err(error) = read_pieces(&mut stream, |piece| writer.put(ImporterOrder::Piece(piece))) {
            let end = match error {
                PiecesError::Sink(error) => return Err(error),
                PiecesError::Interrupted => StreamEnd::Drained,
                PiecesError::Malformed(error) => StreamEnd::Malformed { path, reason: error.to_string() },
            };
            writer.put(ImporterOrder::Abort)?;
            writer.flush()?;
            return Ok(end);
        }
        writer.put(ImporterOrder::End)?;
        // Batch small store paths for the importer, but flush as soon as no data from the peer is waiting.
        if stream.is_idle() {
            writer.flush()?;
        }
    }
    writer.flush()?;
    Ok(StreamEnd::Drained)
}
