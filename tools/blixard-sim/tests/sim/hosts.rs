//! Despite crashes and partitions, every VM runs on at most one host at a time, and finally on its assigned host.

use blixard_sim::{BrokenRule, Fault, FaultProfile, Violation, run};

use super::run_clean;

#[test]
fn vms_never_run_twice_and_recover_after_healing() {
    let mut reports = run_clean(&FaultProfile::cluster(), 2..=3);
    // The outages of `cluster` are rarely long enough to lose a host.
    reports.extend(run_clean(&FaultProfile::fencing(), 2..=2));
    let executions: u64 = reports.iter().map(|report| report.executions).sum();
    assert!(executions > 20, "too few VM starts: {executions}");
    let lost: usize = reports.iter().map(|report| report.hosts_lost).sum();
    assert!(lost > 0, "no host was declared lost");
}

#[test]
fn server_is_replaced_while_vms_move_under_faults() {
    run_clean(&FaultProfile::renewal(), 1..=1);
}

#[test]
fn planned_outages_run_no_vm_twice() {
    let reports = run_clean(&FaultProfile::outages(), 1..=1);
    assert!(reports.iter().flat_map(|report| &report.events).any(|event| event.contains("exits on request")));
}

#[test]
fn no_host_is_lost_after_all_links_were_down() {
    let chaos = std::time::Duration::from_secs(6);
    let profile = FaultProfile { faults: vec![(Fault::CutAll, 1)], chaos, ..FaultProfile::fencing() };
    assert_eq!(run_clean(&profile, 1..=1)[0].hosts_lost, 0);
    // The control: a leader that assumes a quorum counts the outage against the other hosts.
    let assumes = profile.breaking(BrokenRule::GrantsUnasked);
    assert!((1..=5).any(|seed| run(&assumes, seed).hosts_lost > 0));
}

#[test]
fn rollouts_and_drains_keep_the_unavailability_budget() {
    let reports = run_clean(&FaultProfile::rollouts(), 1..=2);
    let stops: usize = reports.iter().map(|report| report.replica_stops).sum();
    assert!(stops >= 6, "too few replicas were stopped: {stops}");
    let exceeded = run(&FaultProfile::rollouts().breaking(BrokenRule::ExceedsBudget), 1).violations;
    assert!(exceeded.iter().any(|one| matches!(one, Violation::OverBudget { .. })), "{exceeded:?}");
}

#[test]
fn secrets_labels_and_scaling_keep_the_unavailability_budget() {
    let reports = run_clean(&FaultProfile::changes(), 1..=2);
    let stops: usize = reports.iter().map(|report| report.replica_stops).sum();
    assert!(stops >= 4, "too few replicas were stopped: {stops}");
}

#[test]
fn cluster_settles_after_jumps_of_the_wall_clock() {
    let reports = run_clean(&FaultProfile::clocks(), 1..=2);
    assert!(
        reports
            .iter()
            .flat_map(|report| &report.events)
            .any(|event| event.contains("is 2592000000 ms ahead"))
    );
}

#[test]
fn surges_stop_no_serving_replica() {
    let reports = run_clean(&FaultProfile::surges(), 1..=2);
    let takeovers: usize = reports.iter().map(|report| report.takeovers).sum();
    assert!(takeovers >= 6, "too few second instances took over: {takeovers}");
    let exceeded = run(&FaultProfile::surges().breaking(BrokenRule::ExceedsBudget), 1).violations;
    assert!(exceeded.iter().any(|one| matches!(one, Violation::OverBudget { .. })), "{exceeded:?}");
}

#[test]
fn moved_vms_find_their_last_record() {
    let reports = run_clean(&FaultProfile::moves(), 3..=4);
    let moved: usize = reports.iter().map(|report| report.moved_volumes).sum();
    assert!(moved >= 3, "too few volumes have moved: {moved}");
    let broken = FaultProfile::moves().breaking(BrokenRule::SealsStaleCopy);
    let mut violations = (2..=6).flat_map(|seed| run(&broken, seed).violations);
    assert!(violations.any(|one| matches!(one, Violation::StaleVolume { .. })));
}
