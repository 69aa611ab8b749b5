//! `[transfer]`: limits for closure transfers between nodes.

use blixard_closure::{FetchLimits, ServeLimits};
use serde::Deserialize;

/// The highest allowed buffer size for closure transfers. More has no benefit.
const MEMORY_MAX_MIB: u64 = 4096;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Transfer {
    /// Maximum total rate of closure downloads from all nodes.
    pub(crate) fetch_bytes_per_s: Option<u64>,
    /// Maximum total rate of closure uploads to all nodes.
    pub(crate) send_bytes_per_s: Option<u64>,
    /// Number of nodes that one closure is fetched from concurrently.
    pub(crate) peers_max: usize,
    /// Memory in MiB for the closure data in flight from all nodes together.
    pub(crate) memory_max_mib: u64,
    /// Maximum number of concurrent closure upload streams.
    pub(crate) uploads_max: usize,
    /// Maximum number of concurrent closure upload streams to one node.
    pub(crate) uploads_per_node_max: usize,
}

impl Default for Transfer {
    fn default() -> Self {
        let (fetch, serve) = (FetchLimits::default(), ServeLimits::default());
        Self {
            fetch_bytes_per_s: fetch.bytes_per_s,
            send_bytes_per_s: serve.bytes_per_s,
            peers_max: fetch.peers,
            memory_max_mib: fetch.memory >> 20,
            uploads_max: serve.uploads,
            uploads_per_node_max: serve.uploads_per_node,
        }
    }
}

impl Transfer {
    pub(crate) fn fetch(&self) -> FetchLimits {
        let (peers, memory) = (self.peers_max, self.memory_max_mib << 20);
        FetchLimits { bytes_per_s: self.fetch_bytes_per_s, peers, memory }
    }

    pub(crate) fn serve(&self) -> ServeLimits {
        let (uploads, uploads_per_node) = (self.uploads_max, self.uploads_per_node_max);
        ServeLimits { uploads, uploads_per_node, bytes_per_s: self.send_bytes_per_s }
    }

    /// Validates these settings. Returns the first invalid configuration key and the reason.
    pub(super) fn problem(&self) -> Option<(&'static str, String)> {
        let within = |key, value: u64, least: u64, most: u64| {
            let reason = || format!("must be between {least} and {most}, but is {value}");
            (!(least..=most).contains(&value)).then(|| (key, reason()))
        };
        let peers = self.peers_max as u64;
        within("transfer.peers_max", peers, 1, FetchLimits::PEERS_MAX as u64)
            .or_else(|| self.memory_problem(peers))
            .or_else(|| {
                let most = ServeLimits::UPLOADS_MAX as u64;
                within("transfer.uploads_max", self.uploads_max as u64, 1, most)
            })
            .or_else(|| {
                let own = self.uploads_per_node_max as u64;
                within("transfer.uploads_per_node_max", own, 1, self.uploads_max as u64)
            })
            .or_else(|| self.speed_problem())
    }

    fn memory_problem(&self, peers: u64) -> Option<(&'static str, String)> {
        let key = "transfer.memory_max_mib";
        let (memory, for_each) = (self.memory_max_mib, FetchLimits::MEMORY_MIN >> 20);
        let least = for_each * peers;
        if memory < least {
            let reason = format!(
                "must be at least {least} ({for_each} MiB per peer, with transfer.peers_max = {peers}), \
                 but is {memory}"
            );
            return Some((key, reason));
        }
        (memory > MEMORY_MAX_MIB).then(|| (key, format!("must be at most {MEMORY_MAX_MIB}")))
    }

    fn speed_problem(&self) -> Option<(&'static str, String)> {
        let least = FetchLimits::BYTES_PER_S_MIN;
        if let Some(speed) = self.fetch_bytes_per_s.filter(|speed| *speed < least) {
            let reason = format!("must be at least {least}, but is {speed}");
            return Some(("transfer.fetch_bytes_per_s", reason));
        }
        let (uploads, least) = (self.uploads_max, ServeLimits::bytes_per_s_min(self.uploads_max));
        self.send_bytes_per_s.filter(|speed| *speed < least).map(|speed| {
            let reason = format!(
                "{speed} is so slow that uploads would time out with transfer.uploads_max = {uploads}; set \
                 it to at least {least}, or lower transfer.uploads_max"
            );
            ("transfer.send_bytes_per_s", reason)
        })
    }
}
