//! Two logs with the same term at an index are identical up to it. Every node applies the same entry at an index,
//! before and after a crash.

use blixard_sim::FaultProfile;

use super::run_clean;

#[test]
fn simultaneous_crash_preserves_logs_and_state() {
    let reports = run_clean(&FaultProfile::all_killed(), 1..=2);
    let crashes: u64 = reports.iter().map(|report| report.crashes).sum();
    assert!(crashes > 10, "too few crashes: {crashes}");
}
