//! The simulation detects rules that are broken on purpose.
//!
//! Each test tries several fixed seeds, because any code change alters what a given seed does.

use blixard_sim::{BrokenRule, Fault, FaultProfile, run};

const SEEDS: u64 = 6;
/// Seeds for server profiles, where fewer seeds expose a broken rule.
const SERVER_SEEDS: u64 = 20;
/// Seeds for host profiles, whose runs are longer. Each test starts at a seed that has exposed its rule before.
const HOST_SEEDS: u64 = 10;

#[track_caller]
fn assert_detected_from(profile: FaultProfile, rule: BrokenRule, first: u64, seeds: u64) {
    let (profile, last) = (profile.breaking(rule), first + seeds - 1);
    let shown = (first..=last).any(|seed| !run(&profile, seed).violations.is_empty());
    assert!(shown, "no seed from {first} to {last} detects {rule:?}");
}

#[test]
fn acknowledging_before_sync_is_detected() {
    assert_detected_from(FaultProfile::all_killed(), BrokenRule::AcknowledgesBeforeSync, 1, SEEDS);
}

#[test]
fn forgetting_vote_across_restart_is_detected() {
    assert_detected_from(FaultProfile::all_killed(), BrokenRule::ForgetsItsVote, 1, SEEDS);
}

#[test]
fn forwarding_with_new_request_id_is_detected() {
    assert_detected_from(FaultProfile::servers(), BrokenRule::ForwardsAsNewCalls, 1, SERVER_SEEDS);
}

#[test]
fn resuming_watch_too_late_is_detected() {
    assert_detected_from(FaultProfile::servers(), BrokenRule::ResumesTooLate, 1, SERVER_SEEDS);
}

#[test]
fn reporting_stop_too_early_is_detected() {
    assert_detected_from(FaultProfile::cluster(), BrokenRule::StopsTooEarly, 9, HOST_SEEDS);
}

#[test]
fn running_after_lease_expiry_is_detected() {
    assert_detected_from(FaultProfile::fencing(), BrokenRule::OutlivesItsLease, 1, HOST_SEEDS);
}

#[test]
fn granting_lease_without_quorum_is_detected() {
    assert_detected_from(FaultProfile::fencing(), BrokenRule::GrantsUnasked, 2, HOST_SEEDS);
}

#[test]
fn ignoring_epoch_tombstone_is_detected() {
    // This needs a daemon to die while a start is delayed, so inject no other fault.
    let faults = vec![(Fault::Daemon, 1)];
    let profile = FaultProfile { faults, pause: (400, 2500), ..FaultProfile::cluster() };
    assert_detected_from(profile, BrokenRule::IgnoresTombstone, 1, HOST_SEEDS);
}

/// Partitions in a run with planned outages, but in which no daemon is stopped.
const PARTITIONS: &[(Fault, u64)] = &[(Fault::CutOff, 1), (Fault::Stop, 0)];

/// A short run with one of these faults, and enough time for a host to be declared lost.
fn outages(faults: &[(Fault, u64)]) -> FaultProfile {
    let chaos = std::time::Duration::from_secs(6);
    FaultProfile { faults: faults.to_vec(), chaos, pause: (7000, 8000), ..FaultProfile::outages() }
}

#[test]
fn uncommitted_lease_extension_is_detected() {
    assert_detected_from(outages(&[(Fault::Stop, 1)]), BrokenRule::ExtendsUncommitted, 1, HOST_SEEDS);
}

#[test]
fn missing_deadline_after_resume_is_detected() {
    assert_detected_from(outages(PARTITIONS), BrokenRule::IgnoresResume, 1, HOST_SEEDS);
}

#[test]
fn replacement_without_opt_in_is_detected() {
    assert_detected_from(outages(PARTITIONS), BrokenRule::ReplacesEveryVm, 5, HOST_SEEDS);
}
