//! Writes and reads, by quorum or by lease, are linearizable.

use blixard_sim::FaultProfile;

use super::kept;

#[test]
fn operations_stay_linearizable_under_crashes_and_partitions() {
    kept(&FaultProfile::crashes(), 1..=2);
}
