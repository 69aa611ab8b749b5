//! Sets up the daemon's log, and the export of deployment traces over OTLP.
//!
//! ```text
//! `tracing` spans with the trace target ──▶ layer ──▶ bounded queue ──▶ export thread ──▶ collector
//! ```
//! These spans are never entered, so they do not appear in the log.

mod export;
mod layer;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use blixard_core::fencing::assignment::trace::TRACE_TARGET;
use tracing::Subscriber;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::config::Config;
use crate::identity::node_name;
use crate::system::{KernelEntropy, SystemClock};
use layer::SpanLayer;

/// Maximum number of spans that wait for the collector. Each takes about 1 KB. Further ones are dropped.
const SPANS_QUEUED: usize = 2048;

/// Installs the process's subscriber, and starts the export if `tracing.endpoint` is set.
pub(crate) fn init(config: &Config, filter: &str) {
    // An invalid node name stops the daemon later, with its own error.
    let Some((collector, node)) = config.tracing.collector().zip(node_name(config.node.name.clone()).ok())
    else {
        return subscriber(filter, std::io::stdout, None).init();
    };
    let (queue, spans) = tokio::sync::mpsc::channel(SPANS_QUEUED);
    let layer = SpanLayer { queue, clock: Arc::new(SystemClock), entropy: Arc::new(KernelEntropy) };
    subscriber(filter, std::io::stdout, Some(layer)).init();
    export::start(collector, node, spans);
}

fn subscriber<W>(filter: &str, log: W, layer: Option<SpanLayer>) -> impl Subscriber + Send + Sync + use<W>
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    // This directive is more specific than the configured ones, so they neither enable nor disable traces.
    let directive = format!("{TRACE_TARGET}={}", if layer.is_some() { "trace" } else { "off" });
    let filter = directive.parse().into_iter().fold(EnvFilter::new(filter), EnvFilter::add_directive);
    // Log without timestamps and colours, because the systemd journal adds timestamps and does not handle colours.
    let log = tracing_subscriber::fmt::layer().with_writer(log).with_ansi(false).without_time();
    tracing_subscriber::registry().with(log).with(layer).with(filter)
}
