//! What a node reports about its own network, and how often it may do so.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use blixard_types::network::AddressRange;
use serde::{Deserialize, Serialize};

use super::ports::PortConflict;

/// The most addresses, and the most conflicts, in a report.
pub const ENTRIES_MAX: usize = 256;

/// A local user can open and close listeners at will, and each report is an entry of the Raft log.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);
const REPORT_BURST: u32 = 20;

/// The part of a node's network that the cluster records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct NodeReport {
    /// The addresses of the node's interfaces. No guest may connect to them.
    pub addresses: BTreeSet<Ipv4Addr>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub conflicts: BTreeSet<PortConflict>,
}

impl NodeReport {
    /// Leaves out the addresses that other rules cover, and entries beyond the limit.
    #[must_use]
    pub fn new(
        range: AddressRange,
        addresses: BTreeSet<Ipv4Addr>,
        conflicts: &BTreeSet<PortConflict>,
    ) -> Self {
        let is_needed = |address: &Ipv4Addr| {
            !(address.is_loopback() || address.is_link_local() || range.contains(*address))
        };
        // An unprivileged user must not crowd out the conflicts that close a port.
        let (closing, others): (Vec<PortConflict>, Vec<_>) = conflicts.iter().partition(|one| one.privileged);
        Self {
            addresses: addresses.into_iter().filter(is_needed).take(ENTRIES_MAX).collect(),
            conflicts: closing.into_iter().chain(others).take(ENTRIES_MAX).collect(),
        }
    }

    #[must_use]
    pub fn is_within_limits(&self) -> bool {
        self.addresses.len().max(self.conflicts.len()) <= ENTRIES_MAX
    }
}

/// Allows a burst of reports, and then one in each interval.
#[derive(Debug, Default)]
pub struct ReportBudget {
    /// When the reports so far would have ended at one in each interval.
    spent_until: Duration,
}

impl ReportBudget {
    /// Records a report at `now`, which counts from any fixed moment. Returns the pause before the next one.
    pub fn spend(&mut self, now: Duration) -> Duration {
        self.spent_until = self.spent_until.max(now) + REPORT_INTERVAL;
        self.spent_until.saturating_sub(now + REPORT_INTERVAL * REPORT_BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_slow_down_after_a_burst() {
        let mut budget = ReportBudget::default();
        assert!((0..REPORT_BURST).all(|_| budget.spend(Duration::ZERO).is_zero()));
        assert_eq!(budget.spend(Duration::ZERO), REPORT_INTERVAL);
        assert_eq!(budget.spend(REPORT_INTERVAL), REPORT_INTERVAL);
        assert!(budget.spend(REPORT_INTERVAL * 3).is_zero());
    }
}
