//! A watcher receives every event once and in order, whichever servers it uses.

use blixard_sim::FaultProfile;

use super::run_clean;

#[test]
fn resumed_watchers_miss_and_repeat_no_events() {
    let reports = run_clean(&FaultProfile::servers(), 1..=2);
    let resumed: u64 = reports.iter().map(|report| report.resumed).sum();
    assert!(resumed > 10, "too few resumed watches: {resumed}");
}
