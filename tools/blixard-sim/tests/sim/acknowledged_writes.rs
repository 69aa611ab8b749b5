//! Acknowledged writes are never lost.

use blixard_sim::FaultProfile;

use super::run_clean;

#[test]
fn disk_faults_lose_no_acknowledged_write() {
    let reports = run_clean(&FaultProfile::disks(), 1..=2);
    let acknowledged: usize = reports.iter().map(|report| report.acknowledged).sum();
    assert!(acknowledged > 50, "too few writes: {acknowledged}");
}
