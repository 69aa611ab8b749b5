//! Calls to any server reach the leader, are applied once and are linearizable.

use blixard_sim::FaultProfile;

use super::run_clean;

#[test]
fn forwarded_calls_are_linearizable_and_applied_once() {
    let reports = run_clean(&FaultProfile::servers(), 3..=4);
    let acknowledged: usize = reports.iter().map(|report| report.acknowledged).sum();
    assert!(acknowledged > 50, "too few writes: {acknowledged}");
}
