//! Arranges the hosts that fetch one file at the same time into a chain, so that its source sends it only once.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_model::{NodeId, Sha256Hash};

use super::transfer::PathIndex;

/// A closure's digest, and a path in it.
pub type FileKey = (Sha256Hash, PathIndex);

/// The hosts that are fetching files from this node. Each follows an earlier one, so they form no cycle.
#[derive(Debug, Default)]
pub struct RelayChains {
    members: BTreeMap<u64, (FileKey, NodeId)>,
    last_ticket: u64,
}

impl RelayChains {
    /// Returns a ticket for `leave`, and the host to fetch from.
    pub fn join(&mut self, file: FileKey, node: NodeId) -> (u64, Option<NodeId>) {
        // A host fetches one file at a time, so an earlier entry is from a broken connection.
        self.members.retain(|_, (_, member)| *member != node);
        let relay = self.members.values().rfind(|(other, _)| *other == file).map(|(_, member)| *member);
        self.last_ticket += 1;
        self.members.insert(self.last_ticket, (file, node));
        (self.last_ticket, relay)
    }

    pub fn leave(&mut self, ticket: u64) {
        self.members.remove(&ticket);
    }
}

/// Where the next request for blocks goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    Relay,
    /// To the source, to compare its speed with the relay's.
    Probe,
    Source,
}

/// Leaves a relay that is much slower than the source, so that one slow host does not hold up those behind it.
/// Times count from the start of the file.
#[derive(Debug, Default)]
pub struct RelayMonitor {
    probed_at: Duration,
    is_probing: bool,
    /// Since the last probe.
    relayed_bytes: u64,
    /// The number of consecutive probes that were much faster than the relay.
    faster_probes: u32,
}

impl RelayMonitor {
    const SLOWNESS_MAX: u128 = 2;
    /// One probe may be fast by chance.
    const FASTER_PROBES_MAX: u32 = 2;
    const PROBE_INTERVAL: Duration = Duration::from_secs(2);

    pub fn route(&mut self, now: Duration) -> Route {
        if self.faster_probes >= Self::FASTER_PROBES_MAX {
            Route::Source
        } else if !self.is_probing && now >= self.probed_at + Self::PROBE_INTERVAL {
            self.is_probing = true;
            Route::Probe
        } else {
            Route::Relay
        }
    }

    pub fn relayed(&mut self, bytes: u64) {
        self.relayed_bytes += bytes;
    }

    pub fn probed(&mut self, bytes: u64, begun: Duration, now: Duration) {
        let since = |start| now.saturating_sub(start).as_micros();
        let is_faster = u128::from(bytes) * since(self.probed_at)
            > u128::from(self.relayed_bytes) * since(begun) * Self::SLOWNESS_MAX;
        let faster_probes = if is_faster { self.faster_probes + 1 } else { 0 };
        *self = Self { probed_at: now, is_probing: false, relayed_bytes: 0, faster_probes };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_follows_the_last_other_host_with_the_same_file() {
        let mut chains = RelayChains::default();
        let file = |path| (Sha256Hash([0; 32]), path);
        let joined = [(0, 1), (0, 2), (9, 3), (0, 4), (0, 4)]
            .map(|(path, node)| chains.join(file(path), NodeId(node)));
        assert_eq!(
            joined.map(|(_, relay)| relay.map(|node| node.0)),
            [None, Some(1), None, Some(2), Some(2)]
        );
        chains.leave(joined[4].0);
        assert_eq!(chains.join(file(0), NodeId(5)).1, Some(NodeId(2)));
    }

    #[test]
    fn relay_is_left_after_two_consecutive_slow_periods() {
        let mut monitor = RelayMonitor::default();
        // The source delivers 100 bytes per second.
        for (period, relay_rate) in (0..).zip([100, 10, 60, 40, 40]) {
            let at = |second: u64| Duration::from_secs(period * 3 + second);
            assert_eq!(
                [1, 2, 2].map(|second| monitor.route(at(second))),
                [Route::Relay, Route::Probe, Route::Relay]
            );
            monitor.relayed(relay_rate * 3);
            monitor.probed(100, at(2), at(3));
        }
        assert_eq!(monitor.route(Duration::from_secs(99)), Route::Source);
    }
}
