//! Sends queued spans to the collector.
//!
//! The export has its own thread and runtime, which nothing waits for. On the daemon's runtime, a hanging lookup of the
//! collector's name would delay the shutdown.

use std::error::Error;
use std::time::Duration;

use blixard_model::NodeName;
use opentelemetry::KeyValue;
use opentelemetry_otlp::{WithExportConfig as _, WithTonicConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use tokio::sync::mpsc::Receiver;
use tokio::time::Instant;
use tonic::transport::{Endpoint, Uri};

const BATCH_MAX: usize = 256;
/// Time limit for one batch, including the exporter's retries.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between two warnings about failed exports.
pub(super) const WARNING_INTERVAL: Duration = Duration::from_mins(10);

/// Starts the export thread. A failure is only logged, because VMs matter more than their traces.
pub(super) fn start(collector: Uri, node: NodeName, spans: Receiver<SpanData>) {
    let warn = |error: &dyn Error| tracing::warn!(%error, "cannot start the export of traces");
    let work = move || run(collector, &node, spans).unwrap_or_else(|error| warn(&*error));
    if let Err(error) = std::thread::Builder::new().name("traces".to_owned()).spawn(work) {
        warn(&error);
    }
}

fn run(collector: Uri, node: &NodeName, spans: Receiver<SpanData>) -> Result<(), Box<dyn Error>> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build()?;
    runtime.block_on(async {
        // With a given channel, the library ignores its default endpoint and the one in the environment. Pings close
        // the connection to a collector that has vanished.
        let channel = Endpoint::from(collector)
            .connect_timeout(TIMEOUT)
            .http2_keep_alive_interval(TIMEOUT / 2)
            .buffer_size(1)
            .connect_lazy();
        let builder = opentelemetry_otlp::SpanExporter::builder().with_tonic();
        let mut exporter = builder.with_channel(channel).with_timeout(TIMEOUT).build()?;
        let attributes = [
            KeyValue::new("service.name", "blixardd"),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("service.instance.id", node.to_string()),
        ];
        exporter.set_resource(&Resource::builder_empty().with_attributes(attributes).build());
        forward(spans, &exporter).await;
        Ok(())
    })
}

/// Exports spans until the queue closes. A batch that fails is dropped.
pub(super) async fn forward(mut spans: Receiver<SpanData>, exporter: &impl SpanExporter) {
    let (mut batch, mut warned) = (Vec::new(), None::<Instant>);
    while spans.recv_many(&mut batch, BATCH_MAX).await > 0 {
        let error = match tokio::time::timeout(TIMEOUT, exporter.export(std::mem::take(&mut batch))).await {
            Ok(Ok(())) => continue,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {} s", TIMEOUT.as_secs()),
        };
        if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            warned = Some(Instant::now());
            tracing::warn!(error, "cannot export traces; check the collector at `tracing.endpoint`");
        }
    }
}
