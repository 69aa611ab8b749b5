//! Tells a probe that a firewall drops from one that was lost once.

use std::collections::{BTreeMap, BTreeSet};

use super::Probe;

const BLOCKED_AFTER_MISSES: u32 = 3;

/// The number of misses in a row, for each probe whose last packet has not passed.
#[derive(Debug, Default)]
pub struct Tally(BTreeMap<Probe, u32>);

impl Tally {
    pub fn record(&mut self, probe: Probe, has_passed: bool) {
        if has_passed {
            self.0.remove(&probe);
        } else {
            let misses = self.0.entry(probe).or_default();
            *misses = misses.saturating_add(1);
        }
    }

    /// Forgets the probes that are no longer sent.
    pub fn retain(&mut self, probes: &BTreeSet<Probe>) {
        self.0.retain(|probe, _| probes.contains(probe));
    }

    pub fn has_missed(&self, probe: &Probe) -> bool {
        self.0.contains_key(probe)
    }

    /// The probes that need another packet before they can be judged.
    pub fn doubtful(&self) -> BTreeSet<Probe> {
        self.select(|misses| misses < BLOCKED_AFTER_MISSES)
    }

    pub fn blocked(&self) -> BTreeSet<Probe> {
        self.select(|misses| misses >= BLOCKED_AFTER_MISSES)
    }

    fn select(&self, is_wanted: impl Fn(u32) -> bool) -> BTreeSet<Probe> {
        self.0.iter().filter(|(_, misses)| is_wanted(**misses)).map(|(probe, _)| probe.clone()).collect()
    }
}
