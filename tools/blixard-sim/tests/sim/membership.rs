//! Membership changes violate no invariant.

use blixard_sim::FaultProfile;

use super::kept;

#[test]
fn membership_changes_are_safe_across_leader_changes() {
    kept(&FaultProfile::members(), 1..=1);
}
