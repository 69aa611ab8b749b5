//! Schedules a closure transfer: which path to request from which peer next.
//!
//! ```text
//!        ask                        landed
//! open ──────▶ requested of a peer ────────▶ received
//!   ▲               │
//!   └── the peer failed, or sent data that does not match the manifest
//! ```
//! All peers share one queue, largest path first, so that no large path is left for the end. This module also sets each
//! peer's request window, and decides when a peer is retried or dropped. Out of scope: sending, verifying and storing
//! data.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use blixard_model::StorePath;

use crate::store::disk_reserve::Space;
use crate::store::gc_roots::RootName;
use crate::time::BootMillis;

/// Maximum bytes of a closure that are requested from one peer and not yet received: enough for 1 Gbit/s at 60 ms.
pub const WINDOW_BYTES: u64 = 8 << 20;
/// Maximum number of store paths that are requested from one peer and not yet received: enough for small paths to fill
/// a connection at 20 ms.
pub const WINDOW_PATHS: usize = 512;
/// Number of consecutive failures, without a delivered path, after which a closure fetch stops using a peer.
const TRIES: u32 = 4;
/// Delay before a closure fetch retries a peer, multiplied by its number of failures.
const PAUSE_MS: u64 = 500;
/// Estimated disk overhead per store path, for partial blocks and directories.
const PATH_BYTES: u64 = 8 << 10;

/// The index of a store path in the closure's list of paths.
pub type PathIndex = u32;

/// The index of a peer in the list of nodes that a closure is fetched from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerIndex(pub usize);

/// Why fetching a closure from a peer failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerFault {
    /// The connection failed, or the peer cannot serve the closure now.
    #[error("the closure transfer failed: {0}")]
    Broken(String),
    /// The peer sent data that does not match the closure's hashes. That peer is not tried again.
    #[error("the peer sent invalid data: {0}")]
    Lied(String),
}

/// Whether a peer is retried after fetching from it failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerRetry {
    /// The peer is retried after this delay.
    Again { after_ms: u64 },
    /// The peer is not used again for this closure.
    Dropped,
}

impl PeerRetry {
    /// `failures` counts the peer's consecutive failures, including this one.
    pub fn after(fault: &PeerFault, failures: u32) -> Self {
        if matches!(fault, PeerFault::Lied(_)) || failures >= TRIES {
            return Self::Dropped;
        }
        Self::Again { after_ms: PAUSE_MS * u64::from(failures) }
    }
}

/// Which store path to request next from a peer, if any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextRequest {
    /// Request this store path from the peer.
    Path(PathIndex),
    /// The peer has its maximum of outstanding requests. Wait for its data.
    Full,
    /// All remaining store paths of the closure are requested from other peers. If one of them fails, there may be
    /// more.
    Nothing,
    /// All store paths of the closure have been received.
    Done,
}

/// The state of fetching one closure from one or more peers.
#[derive(Debug, Clone)]
pub struct Transfer {
    sizes: BTreeMap<PathIndex, u64>,
    open: BTreeSet<(Reverse<u64>, PathIndex)>,
    landed: BTreeSet<PathIndex>,
    peers: Vec<Peer>,
    progress: TransferProgress,
}

/// The progress of fetching a closure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TransferProgress {
    /// Number of store paths received so far, and in total.
    pub paths: (u64, u64),
    /// Bytes of the closure's archives (NARs) received so far, and in total.
    pub bytes: (u64, u64),
}

impl fmt::Display for TransferProgress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (paths, of_paths) = self.paths;
        let (bytes, of_bytes) = self.bytes;
        write!(out, "{paths} of {of_paths} paths, {} of {} MiB", mib(bytes), mib(of_bytes))
    }
}

#[derive(Debug, Clone, Default)]
struct Peer {
    asked: BTreeSet<PathIndex>,
    asked_bytes: u64,
    broken: u32,
    dropped: Option<PeerFault>,
}

impl Transfer {
    /// Creates the state for fetching these store paths, each with its archive (NAR) size, from `peers` peers.
    pub fn new(missing: impl IntoIterator<Item = (PathIndex, u64)>, peers: usize) -> Self {
        let sizes: BTreeMap<PathIndex, u64> = missing.into_iter().collect();
        let open = sizes.iter().map(|(&path, &size)| (Reverse(size), path)).collect();
        let progress = TransferProgress { paths: (0, sizes.len() as u64), bytes: (0, sizes.values().sum()) };
        Self { sizes, open, landed: BTreeSet::new(), peers: vec![Peer::default(); peers], progress }
    }

    pub fn progress(&self) -> TransferProgress {
        self.progress
    }

    /// Whether all store paths of the closure have been received.
    pub fn is_done(&self) -> bool {
        self.progress.paths.0 == self.progress.paths.1
    }

    /// Whether some store paths have not been requested from any peer, or the transfer is done.
    pub fn has_work(&self) -> bool {
        self.is_done() || !self.open.is_empty()
    }

    /// Picks the next store path to request from a peer, and marks it as requested.
    pub fn ask(&mut self, peer: PeerIndex) -> NextRequest {
        if self.is_done() {
            return NextRequest::Done;
        }
        let (window_paths, window_bytes) = self.window();
        let Some(state) = self.peers.get_mut(peer.0).filter(|peer| peer.dropped.is_none()) else {
            return NextRequest::Nothing;
        };
        let Some(&(Reverse(size), path)) = self.open.first() else {
            return NextRequest::Nothing;
        };
        // A store path may be larger than the peer's limit of outstanding bytes. It is requested when nothing else is
        // outstanding.
        let fits = state.asked.len() < window_paths && state.asked_bytes + size <= window_bytes;
        if !fits && !state.asked.is_empty() {
            return NextRequest::Full;
        }
        self.open.pop_first();
        state.asked.insert(path);
        state.asked_bytes += size;
        NextRequest::Path(path)
    }

    /// The limit of outstanding requests to a peer, in paths and bytes. It fills the connection, but is capped at the
    /// peer's share of the total. Otherwise the first peer to connect would get all of a small closure.
    fn window(&self) -> (usize, u64) {
        let peers = self.peers.iter().filter(|peer| peer.dropped.is_none()).count().max(1);
        let paths = self.sizes.len().div_ceil(peers).min(WINDOW_PATHS);
        let bytes = self.progress.bytes.1.div_ceil(peers as u64).min(WINDOW_BYTES);
        (paths, bytes)
    }

    /// Records a received store path, and resets the peer's failure count. If the path was queued again or requested
    /// from another peer meanwhile, that request is withdrawn.
    pub fn landed(&mut self, peer: PeerIndex, path: PathIndex) {
        let Some(&size) = self.sizes.get(&path) else { return };
        if !self.landed.insert(path) {
            return;
        }
        self.open.remove(&(Reverse(size), path));
        for state in &mut self.peers {
            if state.asked.remove(&path) {
                state.asked_bytes -= size;
            }
        }
        if let Some(state) = self.peers.get_mut(peer.0) {
            state.broken = 0;
        }
        self.progress.paths.0 += 1;
        self.progress.bytes.0 += size;
    }

    /// Records that fetching from a peer failed, and puts the store paths that were requested from it back in the
    /// queue.
    pub fn parted(&mut self, peer: PeerIndex, fault: PeerFault) -> PeerRetry {
        let Some(state) = self.peers.get_mut(peer.0) else { return PeerRetry::Dropped };
        for path in std::mem::take(&mut state.asked) {
            let size = self.sizes.get(&path).copied().unwrap_or_default();
            self.open.insert((Reverse(size), path));
        }
        state.asked_bytes = 0;
        state.broken += 1;
        let retry = PeerRetry::after(&fault, state.broken);
        if retry == PeerRetry::Dropped {
            state.dropped = Some(fault);
        }
        retry
    }

    /// If every peer was dropped before the transfer finished, returns their faults.
    pub fn all_peers_failed(&self) -> Option<Vec<(PeerIndex, PeerFault)>> {
        let faults = self.peers.iter().enumerate();
        let faults = faults.map(|(index, peer)| Some((PeerIndex(index), peer.dropped.clone()?)));
        if self.is_done() { None } else { faults.collect() }
    }
}

/// The Nix store has too little free space for a closure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "not enough space in the Nix store: {} with {} MiB must be fetched, which needs {} MiB including the \
     reserve, but {} MiB are free; run `blixard gc` to free space",
    blixard_model::text::count(.paths, "path"), mib(*.missing), mib(*.needed), mib(*.free)
)]
pub struct InsufficientCapacity {
    /// Number of store paths that must be fetched.
    pub paths: u64,
    /// Total NAR size of the store paths that must be fetched, in bytes.
    pub missing: u64,
    /// Disk space needed in bytes, including overhead and the space that must stay free.
    pub needed: u64,
    /// Free space on the disk of the Nix store, in bytes.
    pub free: u64,
}

fn mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

/// Checks that the missing paths fit into the store.
pub fn check_capacity(paths: u64, missing: u64, store: Space) -> Result<(), InsufficientCapacity> {
    if paths == 0 {
        return Ok(());
    }
    let takes = missing.saturating_add(paths.saturating_mul(PATH_BYTES));
    if store.takes(takes) {
        return Ok(());
    }
    Err(InsufficientCapacity {
        paths,
        missing,
        needed: takes.saturating_add(store.reserve()),
        free: store.free,
    })
}

/// Whether a closure may be served to a peer. It must have a Blixard GC root, so that it belongs to a generation and
/// cannot be garbage collected while it is sent.
pub fn may_serve(roots: &[(RootName, StorePath)], closure: &StorePath) -> bool {
    roots.iter().any(|(_, path)| path == closure)
}

/// A rate limiter without bursts.
#[derive(Debug, Clone)]
pub struct RateLimiter {
    bytes_per_s: u64,
    /// The time at which the rate limit will have let all bytes admitted so far through, in microseconds of the boot
    /// clock.
    through_us: u64,
}

impl RateLimiter {
    pub fn new(bytes_per_s: u64) -> Self {
        Self { bytes_per_s: bytes_per_s.max(1), through_us: 0 }
    }

    /// Accounts for `bytes`, and returns how many milliseconds to wait before sending them.
    pub fn take(&mut self, bytes: u64, now: BootMillis) -> u64 {
        let now_us = now.0.saturating_mul(1000);
        let cost_us = u128::from(bytes) * 1_000_000 / u128::from(self.bytes_per_s);
        let begin_us = self.through_us.max(now_us);
        self.through_us = begin_us.saturating_add(u64::try_from(cost_us).unwrap_or(u64::MAX));
        (begin_us - now_us).div_ceil(1000)
    }
}

#[cfg(test)]
mod tests;
