//! Tests of the conversion and the export of spans.

use std::io::{Read as _, Seek as _};

use blixard_core::fencing::assignment::trace::ROOT_SPAN;
use blixard_model::DeploymentId;
use opentelemetry::KeyValue;
use opentelemetry::trace::{SpanId, Status};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use tokio::sync::mpsc;
use tracing::Span;
use tracing::field::Empty;

use super::*;

const DEPLOYMENT: DeploymentId = DeploymentId([7; 16]);
const QUEUED: usize = 4;

fn span(name: &str) -> Span {
    tracing::trace_span!(
        target: TRACE_TARGET, "stage", name, deployment = %DEPLOYMENT, generation = 2_u64, error = "", discard = Empty,
    )
}

/// Runs `work` on a node with this log filter. Returns its spans and its log.
fn on_node(filter: &str, work: impl FnOnce()) -> (Vec<SpanData>, String) {
    let (queue, mut spans) = mpsc::channel(QUEUED);
    let layer = SpanLayer { queue, clock: Arc::new(SystemClock), entropy: Arc::new(KernelEntropy) };
    let (mut file, mut log) = (tempfile::tempfile().unwrap(), String::new());
    tracing::subscriber::with_default(subscriber(filter, file.try_clone().unwrap(), Some(layer)), work);
    file.rewind().unwrap();
    file.read_to_string(&mut log).unwrap();
    (std::iter::from_fn(|| spans.try_recv().ok()).collect(), log)
}

#[test]
fn spans_of_two_nodes_share_trace_and_root() {
    let [root, child] = [ROOT_SPAN, "start"].map(|name| on_node("info", || drop(span(name))).0.remove(0));
    assert_eq!([&root, &child].map(|span| span.span_context.trace_id().to_bytes()), [DEPLOYMENT.0; 2]);
    assert_eq!((root.parent_span_id, child.parent_span_id), (SpanId::INVALID, root.span_context.span_id()));
    assert_ne!(child.span_context.span_id(), child.parent_span_id);
    assert_eq!(child.status, Status::Unset);
    assert_eq!(child.attributes, [KeyValue::new("blixard.generation", 2)]);
}

#[test]
fn error_keeps_only_start_of_first_line() {
    for (error, kept) in [("exited\npassword", "exited"), (&"€".repeat(999), &"€".repeat(170))] {
        let (spans, _) = on_node("info", || {
            span("start").record("error", error);
        });
        assert_eq!(spans[0].status, Status::error(kept.to_owned()));
    }
}

#[test]
fn discarded_and_foreign_spans_are_not_exported() {
    let (spans, _) = on_node("trace", || {
        span("start").record("discard", true);
        drop(tracing::info_span!("other", deployment = %DEPLOYMENT));
    });
    assert_eq!(spans, []);
}

#[test]
fn log_and_traces_are_independent() {
    for (filter, lines) in [("off", 0), ("info,blixard=off", 0), ("info", 1), ("trace", 2)] {
        let (spans, log) = on_node(filter, || {
            let _open = span("start");
            tracing::info!("one");
            tracing::debug!("two");
        });
        assert_eq!((spans.len(), log.lines().count()), (1, lines), "{filter}: {log}");
        assert!(!log.contains("start"), "{filter}: {log}");
    }
    let without_export = subscriber("trace", std::io::sink, None);
    assert!(tracing::subscriber::with_default(without_export, || span("start").is_disabled()));
}

#[test]
fn full_queue_drops_spans_silently() {
    let (spans, log) = on_node("info", || (0..QUEUED * 3).for_each(|_| drop(span("start"))));
    assert_eq!((spans.len(), log.as_str()), (QUEUED, ""));
}

#[derive(Debug)]
struct HangingCollector;

impl SpanExporter for HangingCollector {
    async fn export(&self, _: Vec<SpanData>) -> OTelSdkResult {
        std::future::pending().await
    }
}

#[test]
fn hanging_collector_is_logged_once_per_interval() {
    let finished = on_node("info", || drop(span("start"))).0.remove(0);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let (queue, spans) = mpsc::channel(1);
    let produce = async move {
        for _ in 0..export::WARNING_INTERVAL.as_secs() / export::TIMEOUT.as_secs() + 5 {
            queue.send(finished.clone()).await.unwrap();
        }
    };
    let (_, log) = on_node("info", || {
        runtime.block_on(async { tokio::join!(produce, export::forward(spans, &HangingCollector)) });
    });
    assert_eq!(log.matches("cannot export traces").count(), 2, "{log}");
}
