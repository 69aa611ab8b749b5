//! Responds to HTTP requests for `/metrics` and `/targets`.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use blixard_model::NodeName;
use futures_util::future::join_all;
use prometheus_client::encoding::prometheus_text::encode;
use tokio::sync::Semaphore;
use tonic::codegen::http::header::{ALLOW, AUTHORIZATION, CONTENT_TYPE, HOST, WWW_AUTHENTICATE};
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{HeaderName, HeaderValue, Method, Response, StatusCode};

use super::samples::{PREFIX, node_registry};
use super::{Registry, SampleSource, Targets, Token};

/// A slower source is left out, so that a hung disk does not hide the other metrics.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(3);
/// Limits the memory and the threads of concurrent scrapes. Further scrapes wait.
const SCRAPES_MAX: usize = 4;
const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Everything that a node exports.
pub struct Sources {
    node: NodeName,
    /// The counters of events.
    pub registry: Registry,
    /// The sources about this node. Their metrics get the label `node`.
    pub local: Vec<Arc<dyn SampleSource>>,
    pub cluster: Vec<Arc<dyn SampleSource>>,
}

impl Sources {
    pub fn new(node: NodeName) -> Self {
        Self { registry: node_registry(&node), node, local: Vec::new(), cluster: Vec::new() }
    }
}

pub struct Endpoint {
    sources: Arc<Sources>,
    targets: Targets,
    token: Option<Token>,
    scrapes: Arc<Semaphore>,
}

impl Endpoint {
    pub fn new(sources: Sources, targets: Targets, token: Option<Token>) -> Self {
        Self { sources: Arc::new(sources), targets, token, scrapes: Arc::new(Semaphore::new(SCRAPES_MAX)) }
    }

    pub async fn respond(&self, request: &Parts) -> Response<String> {
        let header = |name| request.headers.get(name).map_or_default(HeaderValue::as_bytes);
        if self.token.as_ref().is_some_and(|token| !token.admits(header(AUTHORIZATION))) {
            let text = "missing or wrong token; send the token in `metrics.token_file` as `Authorization: Bearer TOKEN`, or as a Basic password";
            return with_header(error(StatusCode::UNAUTHORIZED, text), WWW_AUTHENTICATE, "Bearer");
        }
        if !matches!(request.method, Method::GET | Method::HEAD) {
            let refusal = error(StatusCode::METHOD_NOT_ALLOWED, "method not allowed; use GET");
            return with_header(refusal, ALLOW, "GET, HEAD");
        }
        match request.uri.path() {
            "/metrics" => match self.scrape().await {
                Some(text) => with_header(Response::new(text), CONTENT_TYPE, PROMETHEUS_TEXT),
                None => error(StatusCode::INTERNAL_SERVER_ERROR, "cannot encode the metrics"),
            },
            "/targets" => match self.targets.json(header(HOST).try_into().ok().as_ref()) {
                Some(json) => {
                    with_header(Response::new(format!("{json}\n")), CONTENT_TYPE, "application/json")
                }
                // Prometheus keeps its targets after an error, but drops them for an empty list.
                None => error(StatusCode::SERVICE_UNAVAILABLE, "this node has no list of nodes yet; retry"),
            },
            _ => error(StatusCode::NOT_FOUND, "not found; use /metrics or /targets"),
        }
    }

    async fn scrape(&self) -> Option<String> {
        let permit = Arc::clone(&self.scrapes).acquire_owned().await.ok()?;
        let sources = Arc::clone(&self.sources);
        let (local, cluster) = tokio::join!(
            collect(&sources.local, node_registry(&sources.node)),
            collect(&sources.cluster, Registry::with_prefix(PREFIX)),
        );
        // A large cluster has megabytes of metrics, and the async threads renew leases.
        let encoded = tokio::task::spawn_blocking(move || {
            let (_permit, mut text) = (permit, String::new());
            for registry in [&local, &sources.registry, &cluster] {
                encode(&mut text, registry).ok()?;
            }
            Some(text)
        });
        encoded.await.ok()?
    }
}

async fn collect(sources: &[Arc<dyn SampleSource>], mut registry: Registry) -> Registry {
    let pending: Vec<_> =
        sources.iter().map(|source| tokio::time::timeout(SOURCE_TIMEOUT, source.collect())).collect();
    for collected in join_all(pending).await {
        if let Ok(samples) = collected {
            registry.register_collector(Box::new(samples));
        } else {
            tracing::warn!(timeout = ?SOURCE_TIMEOUT, "a measurement timed out; its metrics are omitted");
        }
    }
    registry
}

fn error(status: StatusCode, text: &str) -> Response<String> {
    let mut response = Response::new(format!("{text}\n"));
    *response.status_mut() = status;
    with_header(response, CONTENT_TYPE, "text/plain; charset=utf-8")
}

fn with_header(mut response: Response<String>, name: HeaderName, value: &'static str) -> Response<String> {
    response.headers_mut().insert(name, HeaderValue::from_static(value));
    response
}
