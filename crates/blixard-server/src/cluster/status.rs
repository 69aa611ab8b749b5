//! Statuses and hints for rejected changes of the membership.

use blixard_api::hint::with_hint;
use blixard_core::model::rejection::MembershipRejection;
use tonic::Status;

pub(crate) fn rejection(rejection: &MembershipRejection) -> Status {
    let text = rejection.to_string();
    let precondition = |hint| with_hint(Status::failed_precondition(rejection.to_string()), hint);
    match rejection {
        MembershipRejection::NoAuthority => precondition("run `blixard cluster init` first"),
        MembershipRejection::TokenWithoutRoles | MembershipRejection::TokenLifetime { .. } => {
            Status::invalid_argument(text)
        }
        MembershipRejection::TooManyTokens => with_hint(
            Status::resource_exhausted(text),
            "revoke some with `blixard cluster token revoke`, or wait for them to expire",
        ),
        MembershipRejection::UnknownToken
        | MembershipRejection::TokenExpired
        | MembershipRejection::TokenUsed => with_hint(
            Status::permission_denied(text),
            "create a new token on a server with `blixard cluster token create`, and for a rejoin add `--node NAME`",
        ),
        MembershipRejection::TokenRoles { .. } => precondition(
            "create a token with `--role` for each role, or change `node.roles` in blixardd.toml on the \
             joining machine",
        ),
        MembershipRejection::TokenName { name, .. }
        | MembershipRejection::NameReserved { name }
        | MembershipRejection::RejoinNeedsName { name } => precondition(&format!(
            "run `blixard cluster token create --node {name}` on a server, or correct `node.name` on the machine"
        )),
        MembershipRejection::RenameReserved { .. } => Status::permission_denied(text),
        MembershipRejection::NotCutOff { .. } => precondition("start blixardd, and see `blixard node list`"),
        MembershipRejection::FormerName { name } => {
            precondition(&format!("set `node.name` to {name}, and rename the node after it has rejoined"))
        }
        MembershipRejection::ServerWithoutAddress => {
            precondition("set `cluster.advertise` in blixardd.toml on the joining machine")
        }
        MembershipRejection::LastServer { .. } => precondition("add another server before removing this one"),
        MembershipRejection::HostsVms { .. } => precondition(
            "move the VMs away with `blixard node drain`; if the machine is dead, run `blixard node lost` instead",
        ),
        MembershipRejection::HasVolumes { .. } => precondition(
            "move them to other hosts with `blixard node drain --move-volumes`. \
             If its disk is lost, `blixard backup restore` gives each VM its data on another host. \
             Otherwise `blixard volume delete` destroys each, or `blixard volume forget` leaves its image on the node and \
             gives the VM an empty one. After a recovery, `blixardd rejoin` keeps the node with its volumes",
        ),
        MembershipRejection::RotationInProgress => {
            precondition("run `blixard cluster rotate-ca` on a server to see which nodes it waits for")
        }
        MembershipRejection::OtherAuthority
        | MembershipRejection::RotationMismatch
        | MembershipRejection::TokenKnown
        | MembershipRejection::Leaving { .. }
        | MembershipRejection::NotLeaving { .. } => Status::failed_precondition(text),
    }
}
