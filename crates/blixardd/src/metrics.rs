//! A node's resource use and its Prometheus metrics. docs/reference/metrics.md lists them.
//!
//! Events are counted in a [`Registry`] that the daemon passes in. All other values are read from a [`SampleSource`] at each
//! scrape, so the series of a deleted VM or node disappear with it. The host agent is measured by wrapping its ports.
//!
//! Out of scope: reading the kernel's files, and accepting connections.

#![expect(clippy::cast_precision_loss, reason = "Prometheus samples and rates are floating-point numbers")]

mod api;
pub mod cluster;
mod endpoint;
mod lease;
pub mod node;
mod samples;
mod targets;
#[cfg(test)]
mod testing;
mod token;
mod transfers;
mod units;
mod usage;

pub use api::ApiMetrics;
pub use endpoint::{Endpoint, Sources};
pub use lease::MeteredWatchdog;
pub use node::ProxySource;
pub use prometheus_client::registry::Registry;
pub use samples::{SampleSource, Samples};
pub use targets::{ListNodes, Targets};
pub use token::{Token, TokenError};
pub use transfers::MeteredFetcher;
pub use units::MeteredUnits;
pub use usage::UsageMonitor;
