//! Statuses and hints for rejected commands for the cluster network.

use blixard_api::hint::with_hint;
use blixard_core::model::rejection::NetworkRejection;
use tonic::Status;

pub(crate) fn rejection(rejection: &NetworkRejection) -> Status {
    let text = rejection.to_string();
    let precondition = |hint| with_hint(Status::failed_precondition(rejection.to_string()), hint);
    match rejection {
        NetworkRejection::Unsupported => precondition("upgrade every server first"),
        NetworkRejection::Disabled | NetworkRejection::NeedsAddress { .. } => {
            precondition("run `blixard cluster network enable`")
        }
        NetworkRejection::RangeFull { .. } => with_hint(
            Status::resource_exhausted(text),
            "delete unused VMs, or stop the VMs that have an address and choose a larger range with \
             `blixard cluster network enable --range CIDR`",
        ),
        NetworkRejection::RangeInUse { .. } => precondition(
            "run `blixard vm stop` for this VM and for every VM that has an address in `blixard vm list`",
        ),
        NetworkRejection::ReservedPort { .. } => precondition("choose another number for `publish`"),
        NetworkRejection::InvalidTunnel { .. } | NetworkRejection::InvalidReport { .. } => {
            Status::invalid_argument(text)
        }
        NetworkRejection::KeyTaken { .. } => Status::already_exists(text),
    }
}
