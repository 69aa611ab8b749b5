//! Writes and reads, by quorum or by lease, are linearizable.

use blixard_sim::FaultProfile;

use super::run_clean;

#[test]
fn operations_stay_linearizable_under_crashes_and_partitions() {
    run_clean(&FaultProfile::crashes(), 1..=2);
}
