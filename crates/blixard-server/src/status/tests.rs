//! Clients choose their exit code and their retries by a status's code, and operators follow its hint.

mod cluster;
mod data;
mod nix;
mod workloads;

use std::fmt::Debug;
use std::str::FromStr;

use blixard_api::hint::hint_of;
use blixard_model::{GenerationNumber, NodeId};
use tonic::Code;

use super::*;

fn parse<T: FromStr<Err: Debug>>(text: &str) -> T {
    text.parse().unwrap()
}

fn web() -> VmId {
    parse("shop/web")
}

#[track_caller]
fn assert_hint(status: &Status, code: Code, part: &str) {
    assert_eq!(status.code(), code, "{status}");
    let hint = hint_of(status).unwrap_or_default();
    assert!(hint.contains(part), "{hint:?} lacks {part:?}");
}

#[track_caller]
fn assert_no_hint(status: &Status, code: Code) {
    assert_eq!(status.code(), code, "{status}");
    assert_eq!(hint_of(status), None);
}

/// Also checks that the status has the rejection's text.
#[track_caller]
fn status_of(rejected: impl Into<Rejection>) -> Status {
    let rejected = rejected.into();
    let status = rejection(&rejected);
    assert_eq!(status.message(), rejected.to_string());
    status
}

#[track_caller]
fn assert_precondition(rejected: impl Into<Rejection>, part: &str) {
    assert_hint(&status_of(rejected), Code::FailedPrecondition, part);
}

#[test]
fn temporary_rejection_suggests_a_retry() {
    assert_hint(&status_of(Rejection::TooManyCalls), Code::ResourceExhausted, "try again");
    assert_hint(&status_of(Rejection::Quarantine), Code::Unavailable, "try again");
    assert_hint(&status_of(Rejection::TimingChangePending), Code::Unavailable, "try again");
}

#[test]
fn malformed_command_is_an_invalid_argument() {
    let timings = Rejection::LeaseTimings { reason: "too short".to_owned() };
    for rejected in [Rejection::EmptyDeployment, Rejection::NamedTwice { vm: web() }, timings] {
        assert_no_hint(&status_of(rejected), Code::InvalidArgument);
    }
}

#[test]
fn second_initialization_already_exists() {
    assert_no_hint(&status_of(Rejection::AlreadyInitialised), Code::AlreadyExists);
}

#[test]
fn concurrent_change_of_a_vm_names_the_command_that_shows_it() {
    assert_precondition(Rejection::BeingDeleted { vm: web() }, "`blixard vm list`");
    let deployed = Rejection::DeployedMeanwhile { vm: web(), generation: GenerationNumber(2), by: None };
    assert_precondition(deployed, "`blixard vm history shop/web`");
}

#[test]
fn deployment_without_a_valid_signature_is_denied() {
    let node = NodeId(2);
    for rejected in [Rejection::NotSigned, Rejection::NotABuilder { node }, Rejection::BadSignature { node }]
    {
        assert_hint(&status_of(rejected), Code::PermissionDenied, "`builder` role");
    }
}

#[test]
fn log_error_is_unavailable_only_if_another_server_may_succeed() {
    let status = |error| Status::from(ProposeFailure::Log(error));
    assert_no_hint(&status(ProposeError::NotLeader { leader: None }), Code::Unavailable);
    assert_hint(&status(ProposeError::Behind), Code::Unavailable, "use another server");
    assert_hint(&status(ProposeError::OutcomeUnknown), Code::Aborted, "safe to run the command again");
    assert_hint(&status(ProposeError::TooLarge { size: 2, limit: 1 }), Code::ResourceExhausted, "in parts");
    assert_no_hint(&status(ProposeError::Refused { reason: "unreadable".to_owned() }), Code::InvalidArgument);
}

#[test]
fn failed_read_suggests_stale_unless_consensus_has_stopped() {
    assert_hint(&linearize(&LinearizeError::Behind), Code::Unavailable, "`--stale`");
    let stopped = linearize(&LinearizeError::Stopped { reason: "disk error".to_owned() });
    assert_eq!(stopped.code(), Code::Unavailable);
    assert_eq!(hint_of(&stopped).unwrap(), "see `journalctl -u blixardd` for details");
}

#[test]
fn internal_error_includes_its_cause() {
    #[derive(Debug, thiserror::Error)]
    #[error("cannot read the key")]
    struct Unreadable(#[source] std::io::Error);

    let status = internal(Unreadable(std::io::Error::other("bad sector")));
    assert_eq!(status.code(), Code::Internal);
    assert_eq!(status.message(), "cannot read the key: bad sector");
}

#[test]
fn list_counts_the_items_after_the_twentieth() {
    assert_eq!(listed(1..21).last().unwrap(), "20");
    assert_eq!(listed(1..24)[19..], ["20", "and 3 more"]);
}
