//! The invariants of the replicated log and of the servers.

use blixard_sim::FaultProfile;

use super::run_clean;

/// Each term has at most one leader.
#[test]
fn partitions_never_produce_two_leaders_per_term() {
    let reports = run_clean(&FaultProfile::partitions(), 1..=1);
    let terms: usize = reports.iter().map(|report| report.terms).sum();
    assert!(terms > 1, "too few elections: {terms} terms");
}

/// Two logs with the same term at an index are identical up to it. Every node applies the same entry at an index,
/// before and after a crash.
#[test]
fn simultaneous_crash_preserves_logs_and_state() {
    let reports = run_clean(&FaultProfile::all_killed(), 1..=2);
    let crashes: u64 = reports.iter().map(|report| report.crashes).sum();
    assert!(crashes > 10, "too few crashes: {crashes}");
}

/// Acknowledged writes are never lost.
#[test]
fn acknowledged_writes_survive_disk_faults() {
    let reports = run_clean(&FaultProfile::disks(), 1..=2);
    let acknowledged: usize = reports.iter().map(|report| report.acknowledged).sum();
    assert!(acknowledged > 50, "too few writes: {acknowledged}");
}

/// Writes and reads, by quorum or by lease, are linearizable.
#[test]
fn linearizability_holds_under_crashes_and_partitions() {
    run_clean(&FaultProfile::crashes(), 1..=2);
}

/// Membership changes violate no invariant.
#[test]
fn membership_changes_are_safe_across_leader_changes() {
    run_clean(&FaultProfile::members(), 1..=1);
}

/// Calls to any server reach the leader, are applied once and are linearizable.
#[test]
fn forwarded_calls_are_linearizable_and_applied_once() {
    let reports = run_clean(&FaultProfile::servers(), 3..=4);
    let acknowledged: usize = reports.iter().map(|report| report.acknowledged).sum();
    assert!(acknowledged > 50, "too few writes: {acknowledged}");
}

/// A watcher receives every event once and in order, whichever servers it uses.
#[test]
fn resumed_watches_miss_and_repeat_no_events() {
    let reports = run_clean(&FaultProfile::servers(), 1..=2);
    let resumed: u64 = reports.iter().map(|report| report.resumed).sum();
    assert!(resumed > 10, "too few resumed watches: {resumed}");
}
