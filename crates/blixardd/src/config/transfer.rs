//! `[transfer]`: limits for closure transfers between nodes.

use blixard_closure::{FetchLimits, ServeLimits};
use serde::Deserialize;

use super::{InvalidKey, ensure, invalid};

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

    pub(super) fn check(&self) -> Result<(), InvalidKey> {
        let within = |key, value: usize, most: usize| {
            ensure((1..=most).contains(&value), key, format!("must be between 1 and {most}, but is {value}"))
        };
        within("transfer.peers_max", self.peers_max, FetchLimits::PEERS_MAX)?;
        self.check_memory()?;
        within("transfer.uploads_max", self.uploads_max, ServeLimits::UPLOADS_MAX)?;
        within("transfer.uploads_per_node_max", self.uploads_per_node_max, self.uploads_max)?;
        self.check_speeds()
    }

    fn check_memory(&self) -> Result<(), InvalidKey> {
        let peers = self.peers_max as u64;
        let key = "transfer.memory_max_mib";
        let (memory, for_each) = (self.memory_max_mib, FetchLimits::MEMORY_MIN >> 20);
        let least = for_each * peers;
        if memory < least {
            let reason = format!(
                "must be at least {least} ({for_each} MiB per peer, with transfer.peers_max = {peers}), \
                 but is {memory}"
            );
            return invalid(key, reason);
        }
        ensure(memory <= MEMORY_MAX_MIB, key, format!("must be at most {MEMORY_MAX_MIB}"))
    }

    fn check_speeds(&self) -> Result<(), InvalidKey> {
        let least = FetchLimits::BYTES_PER_S_MIN;
        if let Some(speed) = self.fetch_bytes_per_s.filter(|speed| *speed < least) {
            let reason = format!("must be at least {least}, but is {speed}");
            return invalid("transfer.fetch_bytes_per_s", reason);
        }
        let (uploads, least) = (self.uploads_max, ServeLimits::bytes_per_s_min(self.uploads_max));
        if let Some(speed) = self.send_bytes_per_s.filter(|speed| *speed < least) {
            let reason = format!(
                "{speed} is so slow that uploads would time out with transfer.uploads_max = {uploads}; set \
                 it to at least {least}, or lower transfer.uploads_max"
            );
            return invalid("transfer.send_bytes_per_s", reason);
        }
        Ok(())
    }
}
