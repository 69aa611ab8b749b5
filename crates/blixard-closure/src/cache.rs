//! A binary cache that speaks Nix's HTTP protocol, for `nix copy --from`, `nix path-info --store` and substituters.
//!
//! ```text
//! GET /nix-cache-info              the kind of store
//! GET /<hash>.narinfo              the path's metadata, signed with the node's key
//! GET /nar/<hash>-<nar hash>.nar   the path's NAR, packed while it is sent; supports ranges and HEAD
//! ```
//! The cache serves only the paths that this node's GC roots keep. All other paths get a 404.

mod access;
mod body;
mod idle_timeout;
mod index;
pub(crate) mod narinfo;
mod range;
mod route;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use blixard_core::ports::nix::NixStore;
use blixard_core::ports::signer::Signer;
use hyper::body::Incoming;
use hyper::header::{
    ACCEPT_RANGES, AUTHORIZATION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HeaderValue, RANGE,
    WWW_AUTHENTICATE,
};
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use self::access::Token;
use self::idle_timeout::IdleTimeout;
use self::index::PathIndex;
use self::range::{Part, RangeRequest};
use self::route::Route;

/// Maximum number of concurrent connections. Further ones wait in the accept queue.
const CONNECTIONS_MAX: usize = 256;
/// Maximum number of NARs being packed at once. Each occupies a thread that blocks while the HTTP client is not
/// reading.
const NARS_MAX: usize = 32;
/// Timeout for receiving the headers of a request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Substituter priority. Lower wins, and the public NixOS cache has 40.
const PRIORITY: u32 = 30;

#[derive(Clone)]
pub struct CacheOptions {
    /// Name of the signing key in clients' `trusted-public-keys`.
    pub key_name: String,
    /// Token that clients must present. Without one, anyone can read the binary cache.
    pub token: Option<String>,
}

/// An HTTP binary cache that serves this node's Nix store.
#[derive(Clone)]
pub struct Cache(Arc<Inner>);

struct Inner {
    index: PathIndex,
    signer: Arc<dyn Signer>,
    options: CacheOptions,
    token: Option<Token>,
    nars: Arc<Semaphore>,
}

impl Cache {
    pub fn new(store: Arc<dyn NixStore>, signer: Arc<dyn Signer>, options: CacheOptions) -> Self {
        let token = options.token.clone().map(Token);
        let nars = Arc::new(Semaphore::new(NARS_MAX));
        Self(Arc::new(Inner { index: PathIndex::new(store), signer, options, token, nars }))
    }

    /// The public key, in the format of `trusted-public-keys`.
    pub fn public_key(&self) -> String {
        narinfo::public_key(&self.0.options.key_name, self.0.signer.as_ref())
    }

    /// Serves binary cache requests until the future is dropped.
    pub async fn serve(self, listener: TcpListener) {
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let mut connections = JoinSet::new();
        loop {
            let permit = Arc::clone(&slots).acquire_owned().await;
            while connections.try_join_next().is_some() {}
            match listener.accept().await {
                Ok((stream, peer)) => {
                    let cache = self.clone();
                    connections.spawn(async move {
                        let _slot = permit;
                        if let Err(error) = cache.converse(stream).await {
                            tracing::debug!(%peer, %error, "binary cache connection closed with an error");
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "the binary cache cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    async fn converse(self, stream: TcpStream) -> Result<(), hyper::Error> {
        let serve = service_fn(move |request| {
            let cache = self.clone();
            async move { Ok::<_, !>(cache.answer(request).await) }
        });
        hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .serve_connection(TokioIo::new(IdleTimeout::new(stream)), serve)
            .await
    }

    async fn answer(&self, request: Request<Incoming>) -> Response {
        let head = request.headers();
        let credentials = head.get(AUTHORIZATION).map(HeaderValue::as_bytes);
        if self.0.token.as_ref().is_some_and(|token| !token.admits(credentials)) {
            let challenge = [(WWW_AUTHENTICATE, "Basic realm=\"blixard\"")];
            return (challenge, plain(StatusCode::UNAUTHORIZED, "a token is required")).into_response();
        }
        if request.method() != Method::GET && request.method() != Method::HEAD {
            return plain(StatusCode::METHOD_NOT_ALLOWED, "this cache is read-only");
        }
        let range = head.get(RANGE).and_then(|range| range.to_str().ok()).map(str::to_owned);
        let head_only = request.method() == Method::HEAD;
        let response = match Route::of(request.uri().path()) {
            Route::CacheInfo => {
                let info = format!("StoreDir: /nix/store\nWantMassQuery: 1\nPriority: {PRIORITY}\n");
                text("text/x-nix-cache-info", info.into_bytes())
            }
            Route::NarInfo(hash) => self.narinfo(&hash).await,
            Route::Nar { hash, nar_hash } => self.nar(&hash, &nar_hash, range.as_deref(), head_only).await,
            Route::Other => not_found(),
        };
        if head_only { response.map(|_| Body::empty()) } else { response }
    }

    async fn narinfo(&self, hash: &str) -> Response {
        match self.0.index.find(hash).await {
            Ok(Some(record)) => {
                let written = narinfo::write(&record, &self.0.options.key_name, self.0.signer.as_ref());
                written.map_or_else(|reason| failed(&reason), |bytes| text("text/x-nix-narinfo", bytes))
            }
            Ok(None) => not_found(),
            Err(reason) => failed(&reason),
        }
    }

    async fn nar(&self, hash: &str, nar_hash: &str, range: Option<&str>, head_only: bool) -> Response {
        let record = match self.0.index.find(hash).await {
            Ok(Some(record)) if narinfo::nar_hash_text(&record) == nar_hash => record,
            Ok(_) => return not_found(),
            Err(reason) => return failed(&reason),
        };
        let size = record.nar_size;
        let requested = match range.map_or(RangeRequest::Whole, |range| range::parse(range, size)) {
            RangeRequest::Whole => None,
            RangeRequest::Part(part) => Some(part),
            RangeRequest::Nothing => {
                let refusal = plain(StatusCode::RANGE_NOT_SATISFIABLE, "range not satisfiable");
                return ([(CONTENT_RANGE, format!("bytes */{size}"))], refusal).into_response();
            }
        };
        let part = requested.unwrap_or(Part { from: 0, length: size });
        let body = if !head_only && let Ok(permit) = Arc::clone(&self.0.nars).acquire_owned().await {
            body::packed(record, part, permit)
        } else {
            Body::empty()
        };
        let headers = [
            (CONTENT_TYPE, HeaderValue::from_static("application/x-nix-nar")),
            (CONTENT_LENGTH, HeaderValue::from(part.length)),
            (ACCEPT_RANGES, HeaderValue::from_static("bytes")),
        ];
        let Some(Part { from, length }) = requested else { return (headers, body).into_response() };
        let content_range = [(CONTENT_RANGE, format!("bytes {from}-{}/{size}", from + length - 1))];
        (StatusCode::PARTIAL_CONTENT, headers, content_range, body).into_response()
    }
}

/// Fuzzing entry point: parses arbitrary text as a URL path and as an HTTP `Range` header.
#[cfg(feature = "fuzzing")]
pub(crate) fn fuzz(text: &str) {
    let _ = Route::of(text);
    let size = text.len() as u64 + 1;
    if let RangeRequest::Part(part) = range::parse(text, size) {
        assert!(part.length > 0 && part.from + part.length <= size, "{text:?} of {size}");
    }
}

fn text(kind: &'static str, bytes: Vec<u8>) -> Response {
    let headers =
        [(CONTENT_TYPE, HeaderValue::from_static(kind)), (CONTENT_LENGTH, HeaderValue::from(bytes.len()))];
    (headers, Body::from(bytes)).into_response()
}

fn plain(status: StatusCode, message: &str) -> Response {
    (status, text("text/plain", message.into())).into_response()
}

/// The response that tells Nix that this cache lacks the path.
fn not_found() -> Response {
    plain(StatusCode::NOT_FOUND, "404")
}

fn failed(reason: &str) -> Response {
    tracing::warn!(reason, "binary cache request failed");
    plain(StatusCode::SERVICE_UNAVAILABLE, "the Nix store is unavailable")
}
