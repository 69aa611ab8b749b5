//! How often a node may report changes of its own network.

use std::time::Duration;

/// A local user can open and close listeners at will, and each report is an entry of the Raft log.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);
const REPORT_BURST: u32 = 20;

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
