//! The grant latencies that simulated hosts (`blixard-bench attend`) have measured.

use serde::Deserialize;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HostResults {
    pub(crate) whole: usize,
    /// When each heartbeat was sent, in milliseconds, and the wait for its grant, in microseconds.
    waits: Vec<(u64, u64)>,
}

/// Grant latencies in milliseconds, sorted in ascending order.
pub(crate) struct GrantLatencies(pub(crate) Vec<f64>);

impl GrantLatencies {
    /// Selects heartbeats by the Unix time of their sending, in milliseconds.
    pub(crate) fn select(hosts: &HostResults, includes: impl Fn(u64) -> bool) -> anyhow::Result<Self> {
        let waits = hosts.waits.iter().filter(|(at, _)| includes(*at));
        let in_ms = waits.map(|(_, micros)| Ok(f64::from(u32::try_from(*micros)?) / 1000.0));
        let mut waits = in_ms.collect::<anyhow::Result<Vec<_>>>()?;
        waits.sort_by(f64::total_cmp);
        Ok(Self(waits))
    }

    pub(crate) fn percentile(&self, percent: usize) -> f64 {
        let last = self.0.len().saturating_sub(1);
        self.0.get((self.0.len() * percent / 100).min(last)).copied().unwrap_or(f64::NAN)
    }
}
