//! Membership changes violate no invariant.

use blixard_sim::FaultProfile;

use super::run_clean;

#[test]
fn membership_changes_are_safe_across_leader_changes() {
    run_clean(&FaultProfile::members(), 1..=1);
}
