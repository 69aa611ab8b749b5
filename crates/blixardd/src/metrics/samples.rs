//! The values that are read for one scrape.

use std::collections::BTreeMap;
use std::fmt;

use async_trait::async_trait;
use blixard_core::time::UnixMillis;
use blixard_model::{NodeName, VmId};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

pub(crate) const PREFIX: &str = "blixard";

/// Provides current values at each scrape. No two sources may provide the same metric.
#[async_trait]
pub trait SampleSource: Send + Sync + 'static {
    async fn collect(&self) -> Samples;
}

/// Creates a registry whose metrics get the common prefix and the label `node`.
pub(crate) fn node_registry(node: &NodeName) -> Registry {
    Registry::with_prefix_and_labels(PREFIX, [("node".into(), node.to_string().into())].into_iter())
}

/// Metrics by name, without the prefix and without a counter's `_total`.
#[derive(Debug, Default)]
pub struct Samples(BTreeMap<&'static str, Metric>);

type Labels = Vec<(String, String)>;

#[derive(Debug)]
pub(crate) struct Metric {
    kind: MetricType,
    help: &'static str,
    series: Vec<(Labels, f64)>,
}

impl Samples {
    pub(crate) fn gauge(&mut self, name: &'static str, help: &'static str) -> &mut Metric {
        self.0.entry(name).or_insert(Metric { kind: MetricType::Gauge, help, series: Vec::new() })
    }

    pub(crate) fn counter(&mut self, name: &'static str, help: &'static str) -> &mut Metric {
        self.0.entry(name).or_insert(Metric { kind: MetricType::Counter, help, series: Vec::new() })
    }
}

impl Metric {
    /// Adds a series, unless its value is absent.
    pub(crate) fn add(&mut self, labels: &[(&str, &str)], value: impl Value) -> &mut Self {
        let labels = labels.iter().map(|&(key, text)| (key.to_owned(), text.to_owned()));
        self.series.extend(value.number().map(|number| (labels.collect(), number)));
        self
    }
}

impl Collector for Samples {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, metric) in self.0.iter().filter(|(_, metric)| !metric.series.is_empty()) {
            let mut family = encoder.encode_descriptor(name, metric.help, None, metric.kind)?;
            for (labels, value) in &metric.series {
                let mut series = family.encode_family(labels)?;
                match metric.kind {
                    MetricType::Counter => series.encode_counter::<NoLabelSet, _, f64>(value, None)?,
                    _ => series.encode_gauge(value)?,
                }
            }
        }
        Ok(())
    }
}

pub(crate) fn vm_labels(vm: &VmId) -> [(&'static str, &str); 2] {
    [("tenant", vm.tenant().as_str()), ("vm", vm.name().as_str())]
}

/// Converts a value to Prometheus's base unit.
pub(crate) trait Value {
    fn number(self) -> Option<f64>;
}

impl Value for u64 {
    fn number(self) -> Option<f64> {
        Some(self as f64)
    }
}

impl Value for f64 {
    fn number(self) -> Option<f64> {
        Some(self)
    }
}

impl Value for bool {
    fn number(self) -> Option<f64> {
        Some(self.into())
    }
}

impl Value for std::time::Duration {
    fn number(self) -> Option<f64> {
        Some(self.as_micros() as f64 / 1e6)
    }
}

impl Value for UnixMillis {
    fn number(self) -> Option<f64> {
        Some(self.0 as f64 / 1e3)
    }
}

impl<T: Value> Value for Option<T> {
    fn number(self) -> Option<f64> {
        self?.number()
    }
}
