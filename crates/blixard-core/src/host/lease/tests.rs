//! When a host may start a VM, and which runs it treats as ended.

use blixard_model::{Epoch, GenerationNumber};

use super::*;
use crate::fixture::{keep_spec, observed_unit, run_intent, spec, vm};
use crate::host::reconcile::Ended;
use crate::ports::units::UnitState;

const END: LeaseDeadline = LeaseDeadline::Until(BootMillis(100));

fn name(text: &str) -> LeaseName {
    LeaseName(text.to_owned())
}

/// A host with a grant until 100, whose lease watchdog holds this lease.
fn holding(lease: &str) -> HostLease {
    let mut host = HostLease::default();
    host.granted(END, BootMillis(0));
    assert_eq!(host.held(Until::At(100), name(lease)), None);
    host
}

fn unit(variables: &[(&str, &str)]) -> ObservedUnit {
    let environment = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
    ObservedUnit { environment, ..observed_unit(1, 1, UnitState::Active) }
}

fn fences(host: &HostLease, unit: ObservedUnit) -> bool {
    host.fences(&BTreeMap::from([(vm("web"), unit)]), [])
}

#[test]
fn starts_need_confirmed_unexpired_lease() {
    let mut host = HostLease::default();
    assert_eq!(*host.lease_status(BootMillis(0)), LeaseStatus::NotYet);
    host.granted(END, BootMillis(0));
    assert_eq!(*host.lease_status(BootMillis(0)), LeaseStatus::NotYet);
    host.held(Until::At(100), name("a"));
    assert_eq!(*host.lease_status(BootMillis(99)), LeaseStatus::Held(name("a")));
    assert_eq!(*host.lease_status(BootMillis(100)), LeaseStatus::NotYet);
}

#[test]
fn grant_after_expiry_needs_new_confirmation() {
    let mut host = holding("a");
    host.granted(LeaseDeadline::Until(BootMillis(300)), BootMillis(100));
    assert_eq!(*host.lease_status(BootMillis(101)), LeaseStatus::NotYet);
    assert_eq!(host.held(Until::At(300), name("b")), Some(name("a")));
    assert_eq!(*host.lease_status(BootMillis(101)), LeaseStatus::Held(name("b")));
    // A grant that arrives before the deadline needs no new confirmation.
    host.granted(LeaseDeadline::Until(BootMillis(400)), BootMillis(200));
    assert_eq!(*host.lease_status(BootMillis(201)), LeaseStatus::Held(name("b")));
}

#[test]
fn only_single_host_runs_without_watchdog() {
    let mut host = HostLease::default();
    host.granted(LeaseDeadline::Endless, BootMillis(0));
    host.not_held();
    assert_eq!(*host.lease_status(BootMillis(0)), LeaseStatus::Leaseless);
    host.granted(END, BootMillis(0));
    assert_eq!(*host.lease_status(BootMillis(0)), LeaseStatus::NotYet);
    host.not_held();
    assert_eq!(*host.lease_status(BootMillis(0)), LeaseStatus::NotYet);
}

#[test]
fn confirmation_of_other_deadline_kind_is_ignored() {
    let mut host = HostLease::default();
    host.granted(LeaseDeadline::Endless, BootMillis(0));
    host.granted(END, BootMillis(0));
    host.held(Until::Endless, name("a"));
    assert_eq!(*host.lease_status(BootMillis(0)), LeaseStatus::NotYet);
}

#[test]
fn host_is_fenced_when_all_units_use_current_lease() {
    let host = holding("a");
    assert!(fences(&host, unit(&[(ENV_LEASE, "a")])) && fences(&host, unit(&[(ENV_KEPT, "1")])));
    assert!(!fences(&host, unit(&[])), "it was started without a lease");
    assert!(!fences(&host, unit(&[(ENV_LEASE, "b")])), "it was started under another lease");
    for work in [Work::Busy, Work::Starting { epoch: Epoch(1), generation: GenerationNumber(1) }] {
        assert!(!host.fences(&BTreeMap::new(), [work]), "it is being started without a lease");
    }
    assert!(host.fences(&BTreeMap::new(), [Work::Idle]));
    let mut alone = HostLease::default();
    alone.granted(LeaseDeadline::Endless, BootMillis(0));
    alone.held(Until::Endless, name("a"));
    assert!(!fences(&alone, unit(&[(ENV_LEASE, "a")])), "a lease without a deadline fences nothing");
}

#[test]
fn run_under_earlier_lease_has_ended() {
    let host = holding("b");
    assert!(host.has_ended(&unit(&[(ENV_LEASE, "a")])));
    for goes_on in [unit(&[(ENV_LEASE, "b")]), unit(&[]), unit(&[(ENV_LEASE, "a"), (ENV_KEPT, "1")])] {
        assert!(!host.has_ended(&goes_on), "{goes_on:?}");
    }
}

#[test]
fn failures_are_deferred_while_lease_is_expired() {
    let host = holding("a");
    let late = BootMillis(100);
    let ended = |generation| Ended::failed(Epoch(1), GenerationNumber(generation), String::new());
    let run = || run_intent(1, spec(100));
    let start = Action::Start { epoch: Epoch(1), run: Box::new(run()) };
    let failed = Action::Stop(StopCause::Ended(ended(1)));
    for action in [&start, &failed, &Action::Probe(Box::new(run()))] {
        assert!(host.allows(action, BootMillis(99)) && !host.allows(action, late), "{action:?}");
    }
    for action in [Action::Stop(StopCause::Ended(ended(0))), Action::Stop(StopCause::Orphan)] {
        assert!(host.allows(&action, late), "{action:?}");
    }
}

#[test]
fn keep_vm_needs_grant_but_no_watchdog() {
    let mut host = HostLease::default();
    let start = Action::Start { epoch: Epoch(1), run: Box::new(run_intent(1, keep_spec(100))) };
    assert!(!host.allows(&start, BootMillis(0)));
    host.granted(END, BootMillis(0));
    assert!(host.allows(&start, BootMillis(0)) && !host.allows(&start, BootMillis(100)));
}
