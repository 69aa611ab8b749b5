//! Which grants a host accepts, and their deadlines.

use std::assert_matches;

use super::*;

fn grant(n: u64, revision: u64, content: GrantContent) -> Grant {
    let incarnation = Incarnation(1);
    let revision = Revision(revision);
    Grant { n, term: 1, incarnation, revision, lease_ms: None, pace: HostTimings::default(), content }
}

fn whole() -> GrantContent {
    GrantContent::Whole(AssignmentSet::default())
}

#[test]
fn no_assignments_before_first_grant() {
    let mut gate = GrantGate::default();
    gate.next_heartbeat(BootMillis(0));
    assert_eq!(gate.assignments(), None);
    assert_eq!(
        gate.take(grant(1, 5, GrantContent::Unchanged), BootMillis(0)),
        Err(GrantRefusal::NothingHeld)
    );
}

#[test]
fn grant_must_match_outstanding_heartbeat() {
    let mut gate = GrantGate::default();
    assert!(gate.take(grant(1, 5, whole()), BootMillis(0)).is_err(), "no heartbeat was sent");
    gate.next_heartbeat(BootMillis(0));
    gate.take(grant(1, 5, whole()), BootMillis(0)).unwrap();
    assert!(gate.take(grant(1, 5, whole()), BootMillis(0)).is_err(), "answered twice");
    gate.next_heartbeat(BootMillis(0));
    gate.next_heartbeat(BootMillis(0));
    gate.take(grant(3, 5, GrantContent::Unchanged), BootMillis(0)).unwrap();
    assert!(gate.take(grant(2, 6, whole()), BootMillis(0)).is_err(), "overtaken");
}

#[test]
fn older_set_never_replaces_newer_set() {
    let mut gate = GrantGate::default();
    gate.next_heartbeat(BootMillis(0));
    gate.take(grant(1, 5, whole()), BootMillis(0)).unwrap();
    gate.next_heartbeat(BootMillis(0));
    assert_matches!(gate.take(grant(2, 4, whole()), BootMillis(0)), Err(GrantRefusal::Older { .. }));
    let mut newer = grant(2, 4, whole());
    newer.incarnation = Incarnation(2);
    gate.take(newer, BootMillis(0)).unwrap();
    assert_eq!(gate.holds(), Some((Incarnation(2), Revision(4))));
}

fn leased(n: u64, lease_ms: u64) -> Grant {
    Grant { lease_ms: Some(lease_ms), ..grant(n, 5, whole()) }
}

#[test]
fn lease_runs_from_heartbeat_send_time() {
    let mut gate = GrantGate::default();
    assert!(!gate.may_start(BootMillis(0)));
    gate.next_heartbeat(BootMillis(1000));
    assert_eq!(gate.take(leased(1, 6000), BootMillis(6999)), Ok(LeaseDeadline::Until(BootMillis(7000))));
    assert!(gate.may_start(BootMillis(6999)) && !gate.may_start(BootMillis(7000)));
}

#[test]
fn expired_grant_is_rejected_without_changes() {
    let mut gate = GrantGate::default();
    gate.next_heartbeat(BootMillis(1000));
    let before = gate.clone();
    assert_eq!(gate.take(leased(1, 6000), BootMillis(7010)), Err(GrantRefusal::Late { by_ms: 10 }));
    assert_eq!(gate, before);
}

#[test]
fn shorter_lease_does_not_shorten_deadline() {
    let mut gate = GrantGate::default();
    gate.next_heartbeat(BootMillis(0));
    gate.next_heartbeat(BootMillis(100));
    gate.take(leased(1, 6000), BootMillis(200)).unwrap();
    assert_eq!(gate.take(leased(2, 2000), BootMillis(200)), Ok(LeaseDeadline::Until(BootMillis(6000))));
}

#[test]
fn only_remaining_host_has_no_deadline() {
    let mut gate = GrantGate::default();
    gate.next_heartbeat(BootMillis(0));
    gate.next_heartbeat(BootMillis(100));
    gate.take(leased(1, 6000), BootMillis(200)).unwrap();
    assert_eq!(gate.take(grant(2, 6, whole()), BootMillis(200)), Ok(LeaseDeadline::Endless));
    assert!(gate.may_start(BootMillis(u64::MAX)));
}
