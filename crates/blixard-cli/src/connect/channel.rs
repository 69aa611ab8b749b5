//! A gRPC channel that sends the API token with each call, and waits out short rate limits and restarts of the daemon.
//!
//! The first call of a command fails at once if it exceeds the rate limit, because nothing has happened yet. Later
//! calls wait, so that a command does not stop halfway. Repeating them is safe: the daemon applies the limit before it
//! runs a handler.
//!
//! A call whose connection breaks may have been executed, so it is repeated only for a command that asks for that.

use std::error::Error;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use blixard_api::reason::{self, Reason};
use blixard_api::restart::RESUMED;
use bytes::Bytes;
use http_body_util::StreamBody;
use hyper::body::{Body as _, Frame};
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use hyper::{Request, Response};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_stream::Stream;
use tonic::body::Body;
use tonic::{Status, TimeoutExpired, transport};
use tower::{Service, ServiceExt as _};

use crate::error::RETRY_AFTER;

/// Maximum time that one call waits for the rate limit.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Minimum pause before a call is repeated.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// A call that has sent more bytes than this is not repeated.
const REPLAY_MAX: usize = 8 << 20;

/// How often a call is repeated while the daemon is away.
const RESTART_RETRIES: u32 = 120;
/// A server answers a change within this time, unless it has accepted it and waits for its effect.
const ACCEPTED_AFTER: Duration = Duration::from_secs(20);

#[derive(Debug, Clone)]
pub(crate) struct Channel {
    inner: transport::Channel,
    authorization: Option<HeaderValue>,
    waits_for_limit: Arc<AtomicBool>,
    has_responded: Arc<AtomicBool>,
    /// The pause between attempts, if calls survive a restart.
    restart_delay: Arc<OnceLock<Duration>>,
}

impl Channel {
    pub(super) fn new(inner: transport::Channel, authorization: Option<HeaderValue>) -> Self {
        Self {
            inner,
            authorization,
            waits_for_limit: Arc::default(),
            has_responded: Arc::default(),
            restart_delay: Arc::default(),
        }
    }

    /// Makes even the first call wait out a rate limit.
    pub(crate) fn wait_for_rate_limit(&self) {
        self.waits_for_limit.store(true, Ordering::Relaxed);
    }

    /// Whether the daemon has accepted a call, and no later call has waited for it in vain.
    pub(crate) fn has_responded(&self) -> bool {
        self.has_responded.load(Ordering::Relaxed)
    }

    /// Repeats every later call that loses the daemon. Each must only read, or have a request ID.
    pub(crate) fn survive_restarts(&self, retry_delay: Duration) {
        self.restart_delay.get_or_init(|| retry_delay);
    }

    async fn send(self, request: Request<Body>) -> Result<Response<Body>, transport::Error> {
        let (mut head, rest) = request.into_parts();
        if let Some(value) = &self.authorization {
            head.headers.insert(AUTHORIZATION, value.clone());
        }
        let recording =
            Arc::new(Mutex::new(Recording { rest, sent: Some(Vec::new()), bytes: 0, attempt: 0 }));
        let (mut attempt, mut waited) = (0, Duration::ZERO);
        loop {
            let replay = Replay { recording: Arc::clone(&recording), attempt, position: 0 };
            let request = Request::from_parts(head.clone(), Body::new(StreamBody::new(replay)));
            let sent = Instant::now();
            let result = self.inner.clone().oneshot(request).await;
            let is_away = is_daemon_away(&result);
            self.has_responded.store(
                !is_away || (self.has_responded() && self.restart_delay.get().is_none()),
                Ordering::Relaxed,
            );
            if let Some(delay) = self.restart_delay.get()
                && is_away
                && attempt < RESTART_RETRIES
                && rewind(&recording, attempt + 1)
            {
                if sent.elapsed() > ACCEPTED_AFTER {
                    head.headers.insert(RESUMED, HeaderValue::from_static("1"));
                }
                attempt += 1;
                drop(result);
                tokio::time::sleep(*delay).await;
                continue;
            }
            let response = result?;
            let Some(pause) = retry_after(response.headers()) else {
                self.waits_for_limit.store(true, Ordering::Relaxed);
                return Ok(response);
            };
            waited = waited.saturating_add(pause);
            attempt += 1;
            if !self.waits_for_limit.load(Ordering::Relaxed)
                || waited > WAIT_MAX
                || !rewind(&recording, attempt)
            {
                return Ok(response);
            }
            drop(response);
            tokio::time::sleep(pause).await;
        }
    }
}

/// A call that has reached its own timeout is not repeated.
fn is_daemon_away(result: &Result<Response<Body>, transport::Error>) -> bool {
    match result {
        Ok(response) => {
            response.headers().get(reason::KEY).is_some_and(|name| name == Reason::Stopping.name())
        }
        Err(error) => {
            let first: &(dyn Error + 'static) = error;
            !std::iter::successors(Some(first), |&error| error.source())
                .any(<dyn Error>::is::<TimeoutExpired>)
        }
    }
}

fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let millis = headers.get(RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_millis(millis).max(PAUSE_MIN))
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = transport::Error;
    type Future = tonic::codegen::BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}

/// The body of a request, which may be a stream, and the part of it that has been sent.
struct Recording {
    rest: Body,
    /// `None` once more than [`REPLAY_MAX`] bytes were sent.
    sent: Option<Vec<Bytes>>,
    bytes: usize,
    /// The attempt that may read `rest`.
    attempt: u32,
}

/// Hands the body to the next attempt. Returns false if its start is no longer available.
fn rewind(recording: &Mutex<Recording>, attempt: u32) -> bool {
    let mut recording = recording.lock();
    recording.attempt = attempt;
    recording.sent.is_some()
}

/// The body of one attempt: the part that earlier attempts sent, and then the rest.
struct Replay {
    recording: Arc<Mutex<Recording>>,
    attempt: u32,
    position: usize,
}

impl Stream for Replay {
    type Item = Result<Frame<Bytes>, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { recording, attempt, position } = self.get_mut();
        let mut recording = recording.lock();
        if recording.attempt != *attempt {
            return Poll::Ready(None);
        }
        if let Some(data) = recording.sent.as_ref().and_then(|sent| sent.get(*position)) {
            *position += 1;
            return Poll::Ready(Some(Ok(Frame::data(data.clone()))));
        }
        let frame = ready!(Pin::new(&mut recording.rest).poll_frame(cx));
        if let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            *position += 1;
            recording.bytes = recording.bytes.saturating_add(data.len());
            if recording.bytes > REPLAY_MAX {
                recording.sent = None;
            } else if let Some(sent) = &mut recording.sent {
                sent.push(data.clone());
            }
        } else if frame.is_none() {
            // A stream must not be polled after its end.
            recording.rest = Body::empty();
        }
        Poll::Ready(frame)
    }
}
