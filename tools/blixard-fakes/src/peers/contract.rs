//! Contract tests for every [`PeerTransport`](blixard_core::ports::peer::PeerTransport).
//!
//! Each check creates an endpoint, makes it reachable and talks to it. No check sleeps; [`TIMEOUT`] only bounds a
//! failure.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;
use blixard_core::ports::peer::{
    Outgoing, PeerAddress, PeerCall, PeerEndpoint, PeerError, PeerRefusal, ReceivedMessages,
    SharedPeerEndpoint, SharedPeerTransport,
};
use blixard_core::ports::{BoxFuture, BoxStream};
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::stream::{self, StreamExt as _};
use tokio::sync::{mpsc, oneshot};

/// Timeout for each check.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Size of a snapshot chunk in these checks.
const CHUNK_BYTES: usize = 256 * 1024;
/// Maximum number of chunks in flight to a peer that is not reading.
const MAX_CHUNKS_IN_FLIGHT: usize = 64;

/// Makes endpoints reachable.
#[async_trait]
pub trait Fixture: Sync {
    /// Makes the endpoint reachable, replacing the previous one. Returns its transport and address.
    async fn plug(&self, endpoint: SharedPeerEndpoint) -> Result<(SharedPeerTransport, PeerAddress)>;
    /// Returns an address on which no peer listens.
    fn nowhere(&self) -> PeerAddress;
}

/// Runs all checks and returns the first violation.
pub async fn check(fixture: &impl Fixture) -> Result<()> {
    bounded("calls", calls_are_answered(fixture)).await?;
    bounded("refusals", rejections_reach_caller(fixture)).await?;
    bounded("order", stream_is_ordered_and_pipelined(fixture)).await?;
    bounded("hang-up", dropped_stream_ends_at_peer(fixture)).await?;
    bounded("refused stream", rejected_stream_ends_with_reason(fixture)).await?;
    bounded("snapshot", snapshot_arrives_complete(fixture)).await?;
    bounded("back pressure", snapshot_applies_back_pressure(fixture)).await?;
    bounded("aborted snapshot", aborted_snapshot_is_incomplete(fixture)).await
}

async fn bounded(what: &str, check: impl Future<Output = Result<()>>) -> Result<()> {
    let done = tokio::time::timeout(TIMEOUT, check).await;
    done.with_context(|| format!("{what}: timed out"))?.with_context(|| what.to_owned())
}

type Appended = mpsc::UnboundedSender<Option<Bytes>>;

/// An endpoint that is configured for one check.
#[derive(Default)]
struct Scripted {
    /// Responses to appended messages are withheld until this many have arrived.
    answers_after: usize,
    /// Rejects every request.
    refuses: bool,
    /// Receives each appended message, then `None` at the end of the stream.
    appended: parking_lot::Mutex<Option<Appended>>,
    /// Awaited before the second chunk of a snapshot is read.
    gate: parking_lot::Mutex<Option<oneshot::Receiver<()>>>,
    /// Receives whether the snapshot arrived complete.
    ended: parking_lot::Mutex<Option<oneshot::Sender<bool>>>,
}

fn rejection() -> PeerRefusal {
    PeerRefusal::BadMessage { reason: "because".to_owned() }
}

impl PeerEndpoint for Scripted {
    fn append(&self, messages: ReceivedMessages) -> BoxStream<'static, Result<Bytes, PeerRefusal>> {
        if self.refuses {
            return stream::iter([Ok(Bytes::from_static(b"one")), Err(rejection())]).boxed();
        }
        let appended = self.appended.lock().take();
        let after = self.answers_after;
        let start = (messages.fuse(), Vec::new(), appended);
        stream::unfold(start, move |(mut messages, mut held, appended)| async move {
            while held.len() < after {
                match messages.next().await {
                    Some(Ok(message)) => held.push(message),
                    _ => break,
                }
            }
            let next = if held.is_empty() {
                messages.next().await.and_then(Result::ok)
            } else {
                Some(held.remove(0))
            };
            if let Some(appended) = &appended {
                drop(appended.send(next.clone()));
            }
            Some((Ok(next?), (messages, held, appended)))
        })
        .boxed()
    }

    fn answer(&self, call: PeerCall, message: Bytes) -> BoxFuture<'static, Result<Bytes, PeerRefusal>> {
        let answer = if self.refuses {
            Err(rejection())
        } else {
            Ok([&[call as u8], message.as_ref()].concat().into())
        };
        std::future::ready(answer).boxed()
    }

    fn install_snapshot(
        &self,
        mut chunks: ReceivedMessages,
    ) -> BoxFuture<'static, Result<Bytes, PeerRefusal>> {
        let gate = self.gate.lock().take();
        let ended = self.ended.lock().take();
        let refuses = self.refuses;
        async move {
            if refuses {
                return Err(rejection());
            }
            let mut length = chunks.next().await.map_or(0, |chunk| chunk.map_or(0, |chunk| chunk.len()));
            if let Some(gate) = gate {
                drop(gate.await);
            }
            let mut whole = true;
            while let Some(chunk) = chunks.next().await {
                match chunk {
                    Ok(chunk) => length += chunk.len(),
                    Err(_) => whole = false,
                }
            }
            if let Some(ended) = ended {
                ended.send(whole).ok();
            }
            Ok(length.to_string().into())
        }
        .boxed()
    }
}

/// An endpoint that echoes every message.
#[derive(Debug, Clone, Copy)]
pub struct Echo;

impl PeerEndpoint for Echo {
    fn append(&self, messages: ReceivedMessages) -> BoxStream<'static, Result<Bytes, PeerRefusal>> {
        messages.map(|message| message.map_err(PeerRefusal::from)).boxed()
    }

    fn answer(&self, _: PeerCall, message: Bytes) -> BoxFuture<'static, Result<Bytes, PeerRefusal>> {
        std::future::ready(Ok(message)).boxed()
    }

    fn install_snapshot(&self, chunks: ReceivedMessages) -> BoxFuture<'static, Result<Bytes, PeerRefusal>> {
        chunks.for_each(|_| std::future::ready(())).map(|()| Ok(Bytes::new())).boxed()
    }
}

async fn calls_are_answered(fixture: &impl Fixture) -> Result<()> {
    let (transport, peer) = fixture.plug(Arc::new(Scripted::default())).await?;
    for call in PeerCall::ALL {
        for message in [Bytes::new(), Bytes::from_static(b"message"), Bytes::from(vec![7; 2 << 20])] {
            let expected = [&[call as u8], message.as_ref()].concat();
            let answer = transport.call(&peer, call, message).await?;
            ensure!(answer == expected, "{call:?}: the answer has {} bytes", answer.len());
        }
    }
    let failed = transport.call(&fixture.nowhere(), PeerCall::Vote, Bytes::new()).await;
    ensure!(matches!(failed, Err(PeerError::Unreachable { .. })), "call to an unused address: {failed:?}");
    Ok(())
}

async fn rejections_reach_caller(fixture: &impl Fixture) -> Result<()> {
    let (transport, peer) = fixture.plug(Arc::new(Scripted { refuses: true, ..Scripted::default() })).await?;
    let call = transport.call(&peer, PeerCall::Vote, Bytes::new()).await;
    ensure_refused(call.map(drop))?;
    let chunks = stream::iter([Bytes::from_static(b"head")]).boxed();
    ensure_refused(transport.send_snapshot(&peer, chunks).await.map(drop))
}

fn ensure_refused(result: Result<(), PeerError>) -> Result<()> {
    match result {
        Err(PeerError::Refused { reason, .. }) if reason.contains("because") => Ok(()),
        other => anyhow::bail!("expected a rejection, got {other:?}"),
    }
}

/// Returns a stream of consecutively numbered messages.
fn numbered(count: u32) -> Outgoing {
    stream::iter((0..count).map(|number| Bytes::copy_from_slice(&number.to_be_bytes()))).boxed()
}

async fn stream_is_ordered_and_pipelined(fixture: &impl Fixture) -> Result<()> {
    // There is no response before the 100th message, so a transport without pipelining hangs here.
    let (transport, peer) =
        fixture.plug(Arc::new(Scripted { answers_after: 100, ..Scripted::default() })).await?;
    let answers = transport.append(&peer, numbered(2_000)).await?;
    let answers: Vec<_> = answers.collect().await;
    let mut expected = 0_u32;
    for answer in answers {
        ensure!(answer? == expected.to_be_bytes().as_slice(), "out of order at {expected}");
        expected += 1;
    }
    ensure!(expected == 2_000, "only {expected} answers");
    Ok(())
}

async fn dropped_stream_ends_at_peer(fixture: &impl Fixture) -> Result<()> {
    let (appended, mut seen) = mpsc::unbounded_channel();
    let (transport, peer) = fixture
        .plug(Arc::new(Scripted { appended: parking_lot::Mutex::new(Some(appended)), ..Scripted::default() }))
        .await?;
    let (held, messages) = mpsc::unbounded_channel();
    let messages = stream::unfold(messages, |mut messages: mpsc::UnboundedReceiver<Bytes>| async move {
        messages.recv().await.map(|message| (message, messages))
    });
    held.send(Bytes::from_static(b"one"))?;
    let mut answers = transport.append(&peer, messages.boxed()).await?;
    ensure!(answers.next().await.context("no answer")?? == "one");
    ensure!(seen.recv().await.flatten().is_some_and(|message| message == "one"));
    // The stream is idle: the sender drops both halves without sending anything more.
    drop(answers);
    drop(held);
    ensure!(seen.recv().await.flatten().is_none(), "the peer received an extra message");
    Ok(())
}

async fn rejected_stream_ends_with_reason(fixture: &impl Fixture) -> Result<()> {
    let (transport, peer) = fixture.plug(Arc::new(Scripted { refuses: true, ..Scripted::default() })).await?;
    let mut answers = transport.append(&peer, numbered(10).chain(stream::pending()).boxed()).await?;
    ensure!(answers.next().await.context("no answer")?? == "one");
    ensure_refused(answers.next().await.context("no error")?.map(drop))?;
    ensure!(answers.next().await.is_none(), "the stream continued after the error");
    Ok(())
}

/// Returns a snapshot with this many chunks, and a counter of the chunks read from it.
fn snapshot(chunks: usize) -> (Outgoing, Arc<AtomicUsize>) {
    let taken = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&taken);
    let chunks = stream::iter(0..chunks).map(move |_| {
        counted.fetch_add(1, Ordering::Relaxed);
        Bytes::from(vec![5; CHUNK_BYTES])
    });
    (chunks.boxed(), taken)
}

async fn snapshot_arrives_complete(fixture: &impl Fixture) -> Result<()> {
    let (transport, peer) = fixture.plug(Arc::new(Scripted::default())).await?;
    let (chunks, _) = snapshot(100);
    let answer = transport.send_snapshot(&peer, chunks).await?;
    ensure!(answer == (100 * CHUNK_BYTES).to_string(), "{answer:?}");
    Ok(())
}

async fn snapshot_applies_back_pressure(fixture: &impl Fixture) -> Result<()> {
    let (open, gate) = oneshot::channel();
    let gate = parking_lot::Mutex::new(Some(gate));
    let (transport, peer) = fixture.plug(Arc::new(Scripted { gate, ..Scripted::default() })).await?;
    let (chunks, taken) = snapshot(400);
    let mut sent = transport.send_snapshot(&peer, chunks);
    // Many round trips on the same connection give the transfer time to stall.
    for _ in 0..200 {
        ensure!((&mut sent).now_or_never().is_none(), "answered too early");
        transport.call(&peer, PeerCall::Heartbeat, Bytes::new()).await?;
    }
    let early = taken.load(Ordering::Relaxed);
    ensure!(early <= MAX_CHUNKS_IN_FLIGHT, "{early} chunks were sent to a peer that is not reading");
    open.send(()).ok();
    ensure!(sent.await? == (400 * CHUNK_BYTES).to_string());
    Ok(())
}

async fn aborted_snapshot_is_incomplete(fixture: &impl Fixture) -> Result<()> {
    let (end, ended) = oneshot::channel();
    let scripted = Scripted { ended: parking_lot::Mutex::new(Some(end)), ..Scripted::default() };
    let (transport, peer) = fixture.plug(Arc::new(scripted)).await?;
    let (chunks, _) = snapshot(2);
    let mut sent = transport.send_snapshot(&peer, chunks.chain(stream::pending()).boxed());
    for _ in 0..20 {
        ensure!((&mut sent).now_or_never().is_none(), "answered too early");
        transport.call(&peer, PeerCall::Heartbeat, Bytes::new()).await?;
    }
    drop(sent);
    // The receiver either sees an error or is dropped with the stream.
    ensure!(ended.await != Ok(true), "a partial snapshot was accepted as complete");
    Ok(())
}
