//! A rule that is broken on purpose is noticed: the simulation can fail.
//!
//! Within a few fixed seeds rather than with one: any change of the code moves what a seed does.

use blixard_sim::{BrokenRule, Fault, FaultProfile, run};

const SEEDS: u64 = 6;
/// Of servers, where fewer seeds show a rule.
const SERVER_SEEDS: u64 = 20;
/// Of hosts, whose runs are longer: from one that has shown the rule on.
const HOST_SEEDS: u64 = 10;

#[track_caller]
fn noticed(rule: BrokenRule) {
    noticed_in(FaultProfile::all_killed(), rule, SEEDS);
}

#[track_caller]
fn noticed_in(profile: FaultProfile, rule: BrokenRule, seeds: u64) {
    noticed_from(profile, rule, 1, seeds);
}

#[track_caller]
fn noticed_from(profile: FaultProfile, rule: BrokenRule, first: u64, seeds: u64) {
    let (profile, last) = (profile.breaking(rule), first + seeds - 1);
    let shown = (first..=last).any(|seed| !run(&profile, seed).violations.is_empty());
    assert!(shown, "no seed from {first} to {last} shows that {rule:?}");
}

#[test]
fn acknowledging_before_the_sync_is_noticed() {
    noticed(BrokenRule::AcknowledgesBeforeSync);
}

#[test]
fn forgetting_the_vote_over_a_restart_is_noticed() {
    noticed(BrokenRule::ForgetsItsVote);
}

#[test]
fn a_restarted_leader_that_goes_on_in_its_old_term_is_noticed() {
    noticed(BrokenRule::RestoresLeadership);
}

#[test]
fn forwarding_each_attempt_as_a_new_call_is_noticed() {
    noticed_in(FaultProfile::servers(), BrokenRule::ForwardsAsNewCalls, SERVER_SEEDS);
}

#[test]
fn a_watch_that_goes_on_one_revision_too_late_is_noticed() {
    noticed_in(FaultProfile::servers(), BrokenRule::ResumesTooLate, SERVER_SEEDS);
}

#[test]
fn a_host_that_takes_a_vm_for_gone_too_early_is_noticed() {
    noticed_from(FaultProfile::cluster(), BrokenRule::StopsTooEarly, 7, HOST_SEEDS);
}

#[test]
fn what_goes_on_after_its_lease_is_noticed() {
    noticed_from(FaultProfile::fencing(), BrokenRule::OutlivesItsLease, 1, HOST_SEEDS);
}

#[test]
fn a_leader_that_grants_leases_without_asking_the_others_is_noticed() {
    noticed_from(FaultProfile::fencing(), BrokenRule::GrantsUnasked, 2, HOST_SEEDS);
}

#[test]
fn a_start_that_does_not_look_whether_its_epoch_is_over_is_noticed() {
    // It takes a daemon that dies while PID 1 is late, so nothing else goes wrong.
    let faults = vec![(Fault::Daemon, 1)];
    let profile = FaultProfile { faults, pause: (400, 2500), ..FaultProfile::cluster() };
    noticed_from(profile, BrokenRule::IgnoresTombstone, 1, HOST_SEEDS);
}
