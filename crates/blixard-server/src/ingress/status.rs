//! Statuses and hints for rejected domains and commands for certificates.

use blixard_api::hint::with_hint;
use blixard_core::model::rejection::IngressRejection as Refused;
use tonic::Status;

pub(crate) fn rejection(rejection: &Refused) -> Status {
    let text = rejection.to_string();
    let precondition = |hint| with_hint(Status::failed_precondition(rejection.to_string()), hint);
    match rejection {
        Refused::Unsupported => precondition("upgrade every server first"),
        Refused::NoSignIn { .. } => precondition(
            "deploy that VM with `domains` and without `auth` on the port; one of another tenant must list yours in `network.allowFrom`",
        ),
        Refused::Claimed { owner: Some(_), .. } | Refused::PathClaimed { .. } => precondition(
            "remove it from one of the two VMs; a VM that was removed from its flake keeps its domains until `blixard vm delete`",
        ),
        Refused::Claimed { owner: None, .. } => precondition(
            "choose another name; a wildcard and the names that it matches must belong to one tenant",
        ),
        Refused::TooMany { .. } => with_hint(
            Status::resource_exhausted(text),
            "replace some domains with a wildcard; each path of a domain counts as one",
        ),
        Refused::NeedsNetwork { .. } => precondition("run `blixard cluster network enable`"),
        Refused::PortInUse { .. } => {
            precondition("replace `publish` with `domains`, or choose another number")
        }
        Refused::UnknownDomain { .. } => {
            with_hint(Status::not_found(text), "run `blixard ingress list` to see the domains")
        }
        Refused::NotOrdered { .. } => precondition(
            "set `blixard.cluster.ingress.acme`, or replace a supplied certificate with `blixard secret set`",
        ),
        Refused::RateLimited { .. } => Status::failed_precondition(text),
        Refused::Outdated { .. } => Status::aborted(text),
        Refused::SecretInUse { .. } => {
            precondition("first remove it from `blixard.cluster.ingress.certificates`")
        }
    }
}
