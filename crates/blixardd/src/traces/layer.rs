//! Converts the `tracing` spans of deployments to OpenTelemetry spans, and queues them without blocking.
//!
//! Every node derives the same trace ID and root span ID from a deployment's ID. All other spans are children of the root.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use blixard_core::fencing::assignment::trace::{ROOT_SPAN, TRACE_TARGET};
use blixard_core::ports::{Clock, Entropy};
use blixard_core::time::{BootMillis, UnixMillis};
use blixard_model::{DeploymentId, Sha256Hash};
use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue, Value};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
use tokio::sync::mpsc;
use tracing::Subscriber;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

const TEXT_MAX_BYTES: usize = 512;

pub(super) struct SpanLayer {
    pub(super) queue: mpsc::Sender<SpanData>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) entropy: Arc<dyn Entropy>,
}

struct OpenSpan {
    started: UnixMillis,
    /// Measures the duration, because the wall clock can be set back.
    started_boot: BootMillis,
    fields: BTreeMap<&'static str, Value>,
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for SpanLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let Some(span) = context.span(id).filter(|span| span.metadata().target() == TRACE_TARGET) else {
            return;
        };
        let fields = BTreeMap::from([("name", span.name().into())]);
        let mut open = OpenSpan { started: self.clock.wall(), started_boot: self.clock.boot(), fields };
        attributes.record(&mut open);
        span.extensions_mut().insert(open);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        if let Some(span) = context.span(id)
            && let Some(open) = span.extensions_mut().get_mut::<OpenSpan>()
        {
            values.record(open);
        }
    }

    fn on_close(&self, id: Id, context: Context<'_, S>) {
        let open = context.span(&id).and_then(|span| span.extensions_mut().remove::<OpenSpan>());
        if let Some(span) = open.and_then(|open| self.finish(open)) {
            // A full queue drops the span.
            let _ = self.queue.try_send(span);
        }
    }
}

impl SpanLayer {
    fn finish(&self, OpenSpan { started, started_boot, mut fields }: OpenSpan) -> Option<SpanData> {
        if fields.contains_key("discard") {
            return None;
        }
        let mut take = |field| fields.remove(field).map(|value| value.to_string());
        let (name, error) = (take("name")?, take("error").filter(|error| !error.is_empty()));
        let DeploymentId(trace) = take("deployment")?.parse().ok()?;
        let root = SpanId::from_bytes(*Sha256Hash::of(&trace).0.first_chunk()?);
        let (id, parent_span_id) = if name == ROOT_SPAN {
            (root, SpanId::INVALID)
        } else {
            (SpanId::from_bytes(*self.entropy.id().last_chunk()?), root)
        };
        let start_time = UNIX_EPOCH + Duration::from_millis(started.0);
        let attribute = |(field, value)| KeyValue::new(format!("blixard.{field}"), value);
        let trace_id = TraceId::from_bytes(trace);
        Some(SpanData {
            span_context: SpanContext::new(trace_id, id, TraceFlags::SAMPLED, false, TraceState::NONE),
            parent_span_id,
            parent_span_is_remote: false,
            span_kind: SpanKind::Internal,
            name: name.into(),
            start_time,
            end_time: start_time + Duration::from_millis(self.clock.boot().since(started_boot)),
            attributes: fields.into_iter().map(attribute).collect(),
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: error.map_or(Status::Unset, Status::error),
            instrumentation_scope: InstrumentationScope::builder("blixard").build(),
        })
    }
}

impl Visit for OpenSpan {
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.fields.insert(field.name(), i64::try_from(value).unwrap_or(i64::MAX).into());
    }

    /// Keeps only the first line. The rest of an error is a build log or console output, which may contain secrets.
    fn record_str(&mut self, field: &Field, value: &str) {
        let line = value.trim_start().lines().next().unwrap_or_default();
        let line = line.get(..line.floor_char_boundary(TEXT_MAX_BYTES)).unwrap_or_default();
        self.fields.insert(field.name(), line.to_owned().into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}
