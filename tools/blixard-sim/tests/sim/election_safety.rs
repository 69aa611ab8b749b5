//! Each term has at most one leader.

use blixard_sim::FaultProfile;

use super::run_clean;

#[test]
fn partitions_never_produce_two_leaders_per_term() {
    let reports = run_clean(&FaultProfile::partitions(), 1..=1);
    let terms: usize = reports.iter().map(|report| report.terms).sum();
    assert!(terms > 1, "too few elections: {terms} terms");
}
