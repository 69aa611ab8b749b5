//! Despite crashes and partitions, every VM runs on at most one host at a time, and finally on its assigned host.

use blixard_sim::FaultProfile;

use super::run_clean;

#[test]
fn vms_never_run_twice_and_recover_after_healing() {
    let reports = run_clean(&FaultProfile::cluster(), 2..=3);
    let executions: u64 = reports.iter().map(|report| report.executions).sum();
    assert!(executions > 20, "too few VM starts: {executions}");
    let lost: usize = reports.iter().map(|report| report.hosts_lost).sum();
    assert!(lost > 0, "no host was declared lost");
}

#[test]
fn server_is_replaced_while_vms_move_under_faults() {
    run_clean(&FaultProfile::renewal(), 1..=1);
}
