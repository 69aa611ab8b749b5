//! Bandwidth, memory and concurrency limits for closure transfers.
//!
//! ```text
//! each peer's share of a fetch's memory:  ½ in flight in the HTTP/2 window   ¼ queued as chunks
//!                                         ¼ being parsed and written to the importer
//! ```

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ports::Clock;
use blixard_core::ports::moves::Pace;
use blixard_core::store::transfer::RateLimiter;
use parking_lot::Mutex;

use crate::nar::CHUNK;

/// A peer that sends nothing for this long is treated as failed.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(10);

/// A request for store paths is retried if a peer has not started serving after this long. A peer at its upload limit
/// queues callers, so this is several minutes.
pub(crate) const ANSWER_MAX: Duration = Duration::from_mins(5);

/// An optional rate limit, which all clones share.
#[derive(Clone)]
pub(crate) struct Throttle {
    limiter: Option<Arc<Mutex<RateLimiter>>>,
    clock: Arc<dyn Clock>,
}

impl Throttle {
    pub(crate) fn new(bytes_per_s: Option<u64>, clock: Arc<dyn Clock>) -> Self {
        Self { limiter: bytes_per_s.map(|rate| Arc::new(Mutex::new(RateLimiter::new(rate)))), clock }
    }

    /// Accounts for `bytes`, and returns how long they must wait, if at all.
    pub(crate) fn delay(&self, bytes: usize) -> Option<Duration> {
        let mut limiter = self.limiter.as_ref()?.lock();
        let wait_ms = limiter.take(bytes as u64, self.clock.boot());
        (wait_ms > 0).then(|| Duration::from_millis(wait_ms))
    }

    pub(crate) async fn wait(&self, bytes: usize) {
        if let Some(delay) = self.delay(bytes) {
            tokio::time::sleep(delay).await;
        }
    }
}

#[async_trait]
impl Pace for Throttle {
    async fn pace(&self, bytes: usize) {
        self.wait(bytes).await;
    }
}

/// Limits for fetching closures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchLimits {
    /// Maximum total download rate from all peers. Unlimited if `None`.
    pub bytes_per_s: Option<u64>,
    /// Number of peers that one closure is fetched from concurrently.
    pub peers: usize,
    /// Total bytes buffered for all peers during a closure fetch.
    pub memory: u64,
}

impl Default for FetchLimits {
    fn default() -> Self {
        Self { bytes_per_s: None, peers: 3, memory: 32 << 20 }
    }
}

impl FetchLimits {
    /// Minimum memory per peer. A quarter of it must hold one network chunk, one parsed part of a NAR, and one batch of
    /// messages to the importer process.
    pub const MEMORY_MIN: u64 = 2 << 20;
    /// Maximum number of peers per closure fetch. Each needs a thread, and more would not be faster.
    pub const PEERS_MAX: usize = 16;
    /// Lowest allowed download rate limit, in bytes per second: one chunk within the time after which a silent peer
    /// counts as failed.
    pub const BYTES_PER_S_MIN: u64 = CHUNK as u64 / STALLED_AFTER.as_secs() + 1;

    fn share(&self) -> u64 {
        (self.memory / self.peers.max(1) as u64).max(Self::MEMORY_MIN)
    }

    /// The HTTP/2 flow control window, for both the stream and its connection.
    pub fn window(&self) -> u32 {
        u32::try_from(self.share() / 2).unwrap_or(i32::MAX as u32).min(i32::MAX as u32)
    }

    /// Number of outstanding requests for blocks per peer. Their responses fill the window.
    pub(crate) fn block_requests(&self) -> usize {
        self.window() as usize / CHUNK
    }

    /// Number of chunks queued per peer between the network and the importer.
    pub(crate) fn chunks(&self) -> usize {
        usize::try_from(self.share() / 4).unwrap_or(usize::MAX) / CHUNK
    }
}

/// Limits for serving closures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServeLimits {
    /// Maximum number of concurrent closure uploads. Further callers wait.
    pub uploads: usize,
    /// Maximum number of concurrent uploads to one node.
    pub uploads_per_node: usize,
    /// Total rate of all uploads. Unlimited if `None`.
    pub bytes_per_s: Option<u64>,
}

impl Default for ServeLimits {
    fn default() -> Self {
        Self { uploads: 16, uploads_per_node: 2, bytes_per_s: None }
    }
}

impl ServeLimits {
    /// Upper bound for `uploads`. Each upload needs a thread and 1 MiB.
    pub const UPLOADS_MAX: usize = 256;

    /// The minimum rate at which each of `uploads` uploads sends two chunks per stall timeout, so that none appears
    /// stalled.
    pub fn bytes_per_s_min(uploads: usize) -> u64 {
        (2 * CHUNK as u64).saturating_mul(uploads as u64).div_ceil(STALLED_AFTER.as_secs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_of_all_peers_fit_memory_limit() {
        // The batch of frames being written, its current piece, and the read buffer.
        let parsing = (256 + 128 + 128) << 10;
        for peers in 1..=FetchLimits::PEERS_MAX {
            for memory_mib in [2 * peers as u64, 32, 33, 100, 4096] {
                let limits = FetchLimits { peers, memory: memory_mib << 20, bytes_per_s: None };
                if limits.memory < FetchLimits::MEMORY_MIN * peers as u64 {
                    continue;
                }
                let held = u64::from(limits.window()) + (limits.chunks() * CHUNK) as u64 + parsing;
                assert!(held * peers as u64 <= limits.memory, "{limits:?}: {held} bytes per peer");
                assert!(limits.chunks() > 0 && u64::from(limits.window()) >= 1 << 20, "{limits:?}");
            }
        }
    }

    #[test]
    fn minimum_rate_keeps_uploads_from_stalling() {
        for uploads in [1, 2, 16, ServeLimits::UPLOADS_MAX] {
            let speed = ServeLimits::bytes_per_s_min(uploads);
            let for_each = speed * STALLED_AFTER.as_secs() / uploads as u64;
            assert!(for_each >= 2 * CHUNK as u64, "{uploads}: {for_each}");
        }
        assert!(FetchLimits::BYTES_PER_S_MIN * STALLED_AFTER.as_secs() >= CHUNK as u64);
    }
}
