//! Maps domain errors to gRPC statuses, with a hint where the operator can act. Error chains are rendered here.

#[cfg(test)]
mod tests;

use std::error::Error;
use std::fmt::Write as _;

use blixard_api::hint::with_hint;
use blixard_core::cluster::rules::upgrade::NeedsUpgrade;
use blixard_core::model::rejection::Rejection;
use blixard_core::ports::consensus::{LinearizeError, ProposeError};
use blixard_model::{VmId, chain};
use tonic::Status;

pub(crate) use crate::deploy::status::{closure, nix_command, root, take};
use crate::proposer::ProposeFailure;

pub(crate) fn rejection(rejection: &Rejection) -> Status {
    let text = rejection.to_string();
    match rejection {
        Rejection::UnknownVm { .. } => {
            with_hint(Status::not_found(text), "run `blixard vm list` to see the VMs")
        }
        Rejection::UnknownNode { .. } => Status::not_found(text),
        Rejection::NotInitialised => Status::unavailable(text),
        Rejection::TooManyCalls => with_hint(Status::resource_exhausted(text), "try again in a minute"),
        Rejection::InsufficientCapacity { .. } => with_hint(
            Status::resource_exhausted(text),
            "`blixard node list` shows the use of each host; `blixard snapshot list` shows snapshots that take its disk",
        ),
        Rejection::EmptyDeployment | Rejection::NamedTwice { .. } | Rejection::SpecEncoding { .. } => {
            Status::invalid_argument(text)
        }
        Rejection::NameTaken { name, .. } => with_hint(
            Status::already_exists(text),
            &format!(
                "choose another name; or, if {name} was reinstalled, run `blixard node lost {name} --confirm`, then \
                 `blixard backup restore` for each VM that waits, and `blixard node remove {name}`"
            ),
        ),
        Rejection::AlreadyInitialised => Status::already_exists(text),
        Rejection::BeingDeleted { .. } => with_hint(
            Status::failed_precondition(text),
            "if the deletion does not finish, `blixard vm list` shows what it is waiting for",
        ),
        Rejection::IsStopped { vm } => {
            with_hint(Status::failed_precondition(text), &format!("start it with `blixard vm start {vm}`"))
        }
        Rejection::Membership(rejection) => crate::cluster::status::rejection(rejection),
        Rejection::Network(rejection) => crate::network::status::rejection(rejection),
        Rejection::Secret(rejection) => crate::secret::status::rejection(rejection),
        Rejection::Access(rejection) => crate::access::status::rejection(rejection),
        Rejection::Data(rejection) => crate::data::status::rejection(rejection),
        Rejection::Ingress(rejection) => crate::ingress::status::rejection(rejection),
        Rejection::Gitops(rejection) => crate::gitops::status::rejection(rejection),
        Rejection::Task(rejection) => crate::task::status::rejection(rejection),
        Rejection::Rollout(rejection) => crate::rollout::status::rejection(rejection),
        Rejection::Volume(rejection) => crate::data::status::volume::rejection(rejection),
        Rejection::StaleSession { .. }
        | Rejection::Overtaken { .. }
        | Rejection::OtherEpoch { .. }
        | Rejection::StillPlaced { .. }
        | Rejection::NotWanted { .. }
        | Rejection::NotPlaced { .. }
        | Rejection::NotLeaving { .. }
        | Rejection::NoPreemption
        | Rejection::NoHigherPriority { .. }
        | Rejection::TooManyMoves { .. }
        | Rejection::NotAHost { .. }
        | Rejection::Unfit { .. }
        | Rejection::OtherLeadership { .. }
        | Rejection::NoDeadline { .. }
        | Rejection::LeaseExtended { .. }
        | Rejection::DeclaredLost { .. }
        | Rejection::HostLost { .. }
        | Rejection::Cordoned { .. }
        | Rejection::BesideUnfenced { .. }
        | Rejection::OtherIncarnation { .. } => Status::failed_precondition(text),
        Rejection::Quarantine | Rejection::TimingChangePending => {
            with_hint(Status::unavailable(text), "try again in a minute")
        }
        Rejection::LeaseTimings { .. } => Status::invalid_argument(text),
        Rejection::Claimed { .. } => {
            let hint = "change it in one of the two VMs; if the other gives it up, deploy that one first; a VM that was removed from its flake keeps its claim \
                 until `blixard vm delete`; docs/manual/plain-microvm-nix.md says when VMs on different hosts may have \
                 equal taps, CIDs and MAC addresses";
            with_hint(Status::failed_precondition(text), hint)
        }
        Rejection::DeployedMeanwhile { vm, .. } => {
            let hint = format!("check `blixard vm history {vm}`; deploy again to replace that generation");
            with_hint(Status::failed_precondition(text), &hint)
        }
        Rejection::NoPlace { .. } => {
            let hint = "change the VM's spec or the hosts; to deploy anyway, run `blixard vm stop` first, and the \
                 VM cannot start until a node fits";
            with_hint(Status::failed_precondition(text), hint)
        }
        Rejection::NotSigned | Rejection::NotABuilder { .. } | Rejection::BadSignature { .. } => {
            let hint = "deploy through a node with the `builder` role; if you did, check its journal for signing \
                 errors";
            with_hint(Status::permission_denied(text), hint)
        }
        Rejection::OtherSource { .. } => with_hint(
            Status::failed_precondition(text),
            "run `blixard deploy --take-over` to take the VM over; to deploy one flake from several places, set its \
             output `blixard.name` and deploy it once from the original place",
        ),
    }
}

/// Like [`rejection`], for an owned rejection of any subject.
pub(crate) fn refused(cause: impl Into<Rejection>) -> Status {
    rejection(&cause.into())
}

impl From<ProposeFailure> for Status {
    fn from(failure: ProposeFailure) -> Self {
        propose(&failure)
    }
}

pub(crate) fn propose(failure: &ProposeFailure) -> Status {
    match failure {
        ProposeFailure::Rejected(rejected) => rejection(rejected),
        ProposeFailure::Unsupported(error) => upgrade(error),
        ProposeFailure::Log(error) => log(error),
        ProposeFailure::Encode(_) | ProposeFailure::Decode(_) => Status::internal(chain(failure)),
    }
}

pub(crate) fn unknown_vm(vm: &VmId) -> Status {
    refused(Rejection::UnknownVm { vm: vm.clone() })
}

pub(crate) fn internal(error: impl Error + 'static) -> Status {
    Status::internal(chain(&error))
}

fn log(error: &ProposeError) -> Status {
    let text = error.to_string();
    match error {
        ProposeError::NotLeader { .. } => Status::unavailable(text),
        ProposeError::TooLarge { .. } => with_hint(Status::resource_exhausted(text), SPLIT_HINT),
        ProposeError::OutcomeUnknown => {
            with_hint(Status::aborted(text), "check `blixard vm list`; it is safe to run the command again")
        }
        ProposeError::NoQuorum => with_hint(Status::unavailable(text), QUORUM_HINT),
        ProposeError::Behind => with_hint(Status::unavailable(text), BEHIND_HINT),
        ProposeError::Refused { .. } => Status::invalid_argument(text),
        ProposeError::Stopped { .. } => with_hint(blixard_api::restart::stopping(text), DAEMON_HINT),
    }
}

const QUORUM_HINT: &str = "this server is partitioned, or too many servers are down or overloaded; `blixard status` says how to end the outage, and `blixard cluster status` shows each server";

const BEHIND_HINT: &str = "this server is overloaded, or the leader cannot connect to it; use another server";

pub(crate) const SPLIT_HINT: &str = "deploy the flake in parts with `blixard deploy .#name`";

/// Whether the remote service returned this gRPC status. A status with a source error comes from a local transport
/// error.
pub(crate) fn is_remote(status: &Status) -> bool {
    status.source().is_none()
}

/// Passes on the remote service's own error. A transport error becomes `explain` of its cause.
pub(crate) fn or_unreachable(status: Status, explain: impl FnOnce(String) -> Status) -> Status {
    if is_remote(&status) { status } else { explain(first_line(&status)) }
}

/// The same code and hint with another message.
pub(crate) fn reworded(status: &Status, message: String) -> Status {
    Status::with_metadata(status.code(), message, status.metadata().clone())
}

/// Renders another server's status and its causes as one line.
pub(crate) fn first_line(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut cause = status.source();
    while let Some(error) = cause {
        let message = error.to_string();
        if !text.contains(&message) {
            let _ = write!(text, ": {message}");
        }
        cause = error.source();
    }
    text.lines().next().unwrap_or_default().to_owned()
}

const DAEMON_HINT: &str = "see `journalctl -u blixardd` for details";

pub(crate) fn linearize(error: &LinearizeError) -> Status {
    let text = error.to_string();
    let or_stale =
        |hint| format!("{hint}; a command that has `--stale` can read this server's last known state");
    match error {
        LinearizeError::NotLeader { .. } => Status::unavailable(text),
        LinearizeError::NoQuorum => with_hint(Status::unavailable(text), &or_stale(QUORUM_HINT)),
        LinearizeError::Behind => with_hint(Status::unavailable(text), &or_stale(BEHIND_HINT)),
        LinearizeError::Stopped { .. } => with_hint(blixard_api::restart::stopping(text), DAEMON_HINT),
    }
}

/// Refuses a deletion that loses something, unless the caller has confirmed it.
pub(crate) fn check_loss(loss: Option<String>, is_confirmed: bool) -> Result<(), Status> {
    match loss {
        Some(loss) if !is_confirmed => Err(with_hint(
            Status::failed_precondition(loss),
            "nothing was changed; to delete it, run again with `--confirm`",
        )),
        _ => Ok(()),
    }
}

pub(crate) fn upgrade(error: &NeedsUpgrade) -> Status {
    with_hint(Status::failed_precondition(error.to_string()), &error.hint())
}

/// Formats the items of a list in an error, and counts those for which a gRPC status has no room.
pub(crate) fn listed(items: impl ExactSizeIterator<Item = impl std::fmt::Display>) -> Vec<String> {
    const LISTED_MAX: usize = 20;
    let more = items.len().checked_sub(LISTED_MAX + 1).map(|more| format!("and {} more", more + 1));
    items.take(LISTED_MAX).map(|item| item.to_string()).chain(more).collect()
}

pub(crate) fn not_a_builder() -> Status {
    let status = Status::failed_precondition("this node is not a builder");
    with_hint(status, "run the command on a node with the `builder` role")
}
