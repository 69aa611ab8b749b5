//! A recovered cluster has one history.

use blixard_sim::{BrokenRule, FaultProfile, Violation, run};

use super::run_clean;

#[test]
fn recovered_cluster_has_one_history() {
    for voters in 1..=3 {
        run_clean(&FaultProfile::recovery(voters), 1..=2);
    }
}

fn detects(voters: u64, rule: BrokenRule, is_expected: fn(&Violation) -> bool) -> bool {
    let profile = FaultProfile::recovery(voters).breaking(rule);
    (1..=4).any(|seed| run(&profile, seed).violations.iter().any(is_expected))
}

#[test]
fn campaigning_before_admission_is_detected() {
    for voters in 1..=3 {
        let is_expected = |found: &Violation| matches!(found, Violation::LeadsBeforeAdmission { .. });
        assert!(detects(voters, BrokenRule::CampaignsBeforeAdmission, is_expected), "{voters} voters");
    }
}

/// One of two voters is no quorum.
#[test]
fn leading_without_asking_is_detected() {
    for voters in [1, 3] {
        let is_expected = |found: &Violation| matches!(found, Violation::SecondCluster { .. });
        assert!(detects(voters, BrokenRule::LeadsWithoutAsking, is_expected), "{voters} voters");
    }
}
