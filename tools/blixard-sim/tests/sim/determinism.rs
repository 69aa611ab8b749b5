//! A seed is a run: the same one every time.

use std::time::Duration;

use blixard_sim::{FaultProfile, run};

#[track_caller]
fn repeats(profile: &FaultProfile) {
    let (first, second) = (run(profile, 3), run(profile, 3));
    assert_eq!(first.events, second.events);
    assert_eq!(first, second);
}

#[test]
fn two_runs_of_a_seed_see_the_same_events_and_the_same_bytes_whatever_crashes() {
    repeats(&FaultProfile::disks());
    repeats(&FaultProfile::all_killed());
}

#[test]
fn two_runs_of_a_seed_of_servers_over_grpc_are_the_same() {
    repeats(&FaultProfile::servers());
}

#[test]
fn two_runs_of_a_seed_of_hosts_are_the_same() {
    repeats(&FaultProfile { chaos: Duration::from_secs(8), ..FaultProfile::cluster() });
}

#[test]
fn another_seed_is_another_run() {
    let profile = FaultProfile::crashes();
    assert_ne!(run(&profile, 3).digest, run(&profile, 4).digest);
}
