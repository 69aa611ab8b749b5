//! The rules for crashes, failed units and ports, before and after the gate.

use std::assert_matches;

use blixard_model::network::AddressRange;
use blixard_model::{Epoch, GenerationNumber};

use super::*;
use crate::fencing::assignment::Attachment;
use crate::fixture::{run_intent, running, spec};
use crate::host::reconcile::Started;
use crate::model::HealthStatus;

const DEADLINE_S: u64 = 120;
const LOOP: &str = "unit app.service is in a crash loop";

/// A guest that accepts connections on its listeners that are not on loopback.
struct Guest {
    assessor: Assessor,
    expected: Expectations,
    facts: GuestFacts,
    connections: usize,
}

impl Guest {
    fn new(units: &[&str], memory: &VmMemory) -> Self {
        let mut spec = spec(100);
        spec.health.deadline_ms = DEADLINE_S * 1000;
        spec.health.units = units.iter().map(ToString::to_string).collect();
        let network = Attachment::Cluster { address: [10, 213, 0, 2].into(), range: AddressRange::DEFAULT };
        let run = RunIntent { network, ..run_intent(1, spec) };
        Self {
            assessor: Assessor::new(&run, memory, BootMillis(0)),
            expected: Expectations::default(),
            facts: GuestFacts { listeners: Some(Vec::new()), ..GuestFacts::default() },
            connections: 0,
        }
    }

    fn booting(ports: &[u16]) -> Self {
        let mut guest = Self::new(&[], &VmMemory::default());
        guest.expected.ports.extend(ports);
        guest
    }

    /// Listens on port 80, and has passed the gate.
    fn proven(ports: &[u16]) -> Self {
        let mut guest = Self::booting(ports);
        assert_eq!(guest.listens("0.0.0.0:80").at(0), Round::Passed);
        guest.expected.is_proven = true;
        guest
    }

    fn listens(&mut self, addresses: &str) -> &mut Self {
        self.facts.listeners =
            Some(addresses.split_whitespace().map(|address| address.parse().unwrap()).collect());
        self
    }

    /// Each run of the unit took 10 s.
    fn crashed(&mut self, failures: u32, active_s: Option<u64>) -> &mut Self {
        let active_ms = active_s.map(|seconds| seconds * 1000);
        self.facts.crashes =
            vec![Crash { unit: "app.service".to_owned(), failures, ran_ms: 10_000, active_ms }];
        self
    }

    fn job_failed(&mut self) -> &mut Self {
        self.facts.failed_units = vec!["job.service".to_owned()];
        self
    }

    fn at(&mut self, seconds: u64) -> Round {
        let evidence = Evidence {
            round: self.facts.failed_units.first().cloned().map_or(Round::Passed, Round::UnitFailed),
            guest: Some(self.facts.clone()),
            expectations: Some(self.expected.clone()),
            now: BootMillis(seconds * 1000),
        };
        for port in self.assessor.due_connections(&evidence).iter().map(SocketAddr::port) {
            let mut listeners = self.facts.listeners.iter().flatten();
            let is_open = listeners.any(|listener| listener.port() == port && !listener.ip().is_loopback());
            self.assessor.record_connection(port, (!is_open).then(|| "refused".to_owned()), &evidence);
            self.connections += 1;
        }
        self.assessor.assess(&evidence)
    }

    fn problems(&self) -> String {
        self.assessor.diagnosis().summary().unwrap_or_default()
    }
}

fn failed(reason: &str) -> Round {
    Round::Failed(reason.to_owned())
}

#[test]
fn failed_unit_must_outlast_its_previous_run() {
    let mut guest = Guest::booting(&[]);
    assert_eq!(guest.crashed(1, None).at(10), failed("unit app.service is restarting after a failure"));
    assert_eq!(guest.crashed(1, Some(19)).at(30), Round::Waiting);
    assert_eq!(guest.crashed(1, Some(20)).at(31), Round::Passed);
}

#[test]
fn unit_that_a_timer_retries_has_until_the_deadline() {
    let mut guest = Guest::booting(&[]);
    assert_eq!(guest.job_failed().at(10), Round::UnitFailed("job.service".to_owned()));
    guest.facts.retry_in_ms = Some(1000);
    assert_eq!(guest.at(11), failed("job.service; waiting for a timer to retry"));
    guest.facts.retry_in_ms = Some(DEADLINE_S * 1000);
    assert_eq!(guest.at(12), Round::UnitFailed("job.service".to_owned()), "that retry is too late");
}

#[test]
fn proven_guest_tolerates_a_unit_that_a_timer_retries() {
    let mut guest = Guest::proven(&[80]);
    guest.job_failed().facts.retry_in_ms = Some(1000);
    assert_eq!(guest.at(10), Round::Passed);
}

#[test]
fn unit_with_late_database_passes_after_the_deadline() {
    let mut guest = Guest::booting(&[]);
    assert_eq!(guest.crashed(11, Some(10)).at(DEADLINE_S + 5), Round::Waiting);
    assert_eq!(guest.crashed(11, Some(20)).at(DEADLINE_S + 15), Round::Passed);
    assert_eq!(guest.problems(), "");
}

#[test]
fn crash_loop_fails_although_its_port_answers() {
    let mut guest = Guest::booting(&[80]);
    assert_eq!(guest.listens("0.0.0.0:80").crashed(12, Some(1)).at(DEADLINE_S + 2), failed(LOOP));
}

#[test]
fn only_listed_units_must_not_loop() {
    for (unit, expected) in [("app.service", failed(LOOP)), ("other.service", Round::Passed)] {
        let mut guest = Guest::new(&[unit], &VmMemory::default());
        guest.expected =
            Expectations { ports: [80].into(), required: [80].into(), ..Expectations::default() };
        assert_eq!(guest.at(0), Round::Passed);
        guest.expected.is_proven = true;
        assert_eq!(guest.crashed(3, Some(1)).at(500), expected);
        assert!(guest.problems().starts_with(&format!("{LOOP}; port 80")));
    }
}

#[test]
fn new_port_is_awaited_briefly() {
    let mut guest = Guest::booting(&[80]);
    assert_eq!([5, 19, 20].map(|seconds| guest.at(seconds)), [Round::Waiting, Round::Waiting, Round::Passed]);
    assert_eq!(guest.problems(), "port 80 does not answer: no program in the guest listens on it");
}

#[test]
fn loopback_listener_is_named_at_once() {
    let mut guest = Guest::booting(&[8222]);
    assert_eq!(guest.listens("[::1]:8222").at(0), Round::Passed);
    assert!(guest.problems().contains("listens only on ::1;"));
}

#[test]
fn required_port_keeps_the_gate_closed() {
    let mut guest = Guest::booting(&[80, 81]);
    guest.expected.required = [80, 81].into();
    for seconds in [0, DEADLINE_S] {
        let round = guest.listens("[::]:80").at(seconds);
        assert_eq!(round, failed("port 81 does not answer: no program in the guest listens on it"));
    }
    // After a restart of a proven generation, its other port gets traffic.
    guest.expected.is_proven = true;
    assert_eq!(guest.at(DEADLINE_S), Round::Passed);
}

#[test]
fn failed_unit_is_tolerated_while_the_guest_serves() {
    for ports in [&[80][..], &[]] {
        let mut guest = Guest::proven(ports);
        assert_eq!(guest.job_failed().at(2), Round::Passed);
        assert_eq!(guest.problems(), "unit job.service is failed");
        assert_matches!(guest.listens("0.0.0.0:22").at(4), Round::UnitFailed(_));
    }
}

#[test]
fn failed_unit_at_boot_is_tolerated_only_in_a_proven_generation() {
    let mut guest = Guest::booting(&[80]);
    assert_matches!(guest.listens("0.0.0.0:80").job_failed().at(0), Round::UnitFailed(_));
    guest.expected.is_proven = true;
    assert_eq!(guest.at(1), Round::Passed);
}

#[test]
fn later_crash_loop_fails_only_with_the_ports() {
    let mut guest = Guest::proven(&[80]);
    assert_eq!((guest.crashed(3, None).at(500), guest.problems().as_str()), (Round::Passed, LOOP));
    assert_eq!(guest.listens("").at(502), failed(LOOP));
    assert_eq!(Guest::proven(&[]).listens("").crashed(3, None).at(500), Round::Passed);
}

#[test]
fn failure_during_a_rollout_extends_its_watch() {
    let mut guest = Guest::proven(&[80]);
    guest.expected.is_proven = false;
    assert_eq!(guest.crashed(1, Some(1)).at(5), Round::Passed);
    assert!(guest.assessor.diagnosis().is_recovering);
    assert_eq!(guest.crashed(3, Some(1)).at(25), failed(LOOP));
}

#[test]
fn adopted_guest_keeps_its_health() {
    let adopted = VmMemory {
        is_adopted: true,
        running: Some(Started { epoch: Epoch(1), generation: GenerationNumber(1), at: BootMillis(0) }),
        recorded: Some((Epoch(1), running(1, HealthStatus::Healthy))),
        ..VmMemory::default()
    };
    for units in [&["app.service"][..], &[]] {
        let mut guest = Guest::new(units, &adopted);
        guest.expected = Expectations { ports: [80].into(), is_proven: true, ..Expectations::default() };
        let rounds = [0, 500].map(|seconds| guest.crashed(9, Some(1)).at(seconds));
        assert_eq!(rounds, [Round::Passed, Round::Passed]);
    }
}

#[test]
fn open_port_is_tried_rarely_and_closes_after_three_misses() {
    let mut guest = Guest::proven(&[80]);
    for seconds in 1..60 {
        guest.at(seconds);
    }
    assert_eq!(guest.connections, 2);
    let is_reported = [60, 62, 64].map(|seconds| {
        assert_eq!(guest.listens("").at(seconds), Round::Passed);
        !guest.problems().is_empty()
    });
    assert_eq!(is_reported, [false, false, true]);
}
