//! The same seed always produces the same run.

use std::time::Duration;

use blixard_sim::{FaultProfile, run};

#[track_caller]
fn repeats(profile: &FaultProfile) {
    let (first, second) = (run(profile, 3), run(profile, 3));
    assert_eq!(first.events, second.events);
    assert_eq!(first, second);
}

#[test]
fn runs_with_crashes_are_deterministic() {
    repeats(&FaultProfile::disks());
    repeats(&FaultProfile::all_killed());
}

#[test]
fn server_runs_over_grpc_are_deterministic() {
    repeats(&FaultProfile::servers());
}

#[test]
fn host_runs_are_deterministic() {
    repeats(&FaultProfile { chaos: Duration::from_secs(8), ..FaultProfile::cluster() });
}

#[test]
fn different_seeds_produce_different_runs() {
    let profile = FaultProfile::crashes();
    assert_ne!(run(&profile, 3).digest, run(&profile, 4).digest);
}
