//! The error for a daemon that is too old for a command.

use blixard_api::hint::{hint_of, with_hint};
use blixard_model::Feature;
use tonic::{Code, Response, Status};

pub(crate) const UPGRADE_HINT: &str = "upgrade blixardd on this node and on every server";

/// The error for a daemon that lacks a feature.
pub(crate) fn unsupported(feature: Feature) -> Status {
    let hint = match feature {
        // Only servers have the service, so its absence does not prove that the daemon is old.
        Feature::ClusterBackup => {
            "run the command on a node with the `server` role; if this node is a server, upgrade blixardd; see \
             `blixard version`"
        }
        Feature::GuestAccess => "upgrade this node, the servers and the VM's host; see `blixard version`",
        Feature::Dashboard => "upgrade Blixard on the cluster; `blixard version` shows both versions",
        _ => UPGRADE_HINT,
    };
    with_hint(Status::failed_precondition(format!("this daemon does not support {}", feature.label())), hint)
}

/// Whether the daemon lacks the method that was called. A daemon that sends a hint knows the cause better.
pub(crate) fn lacks_method(status: &Status) -> bool {
    status.code() == Code::Unimplemented && hint_of(status).is_none()
}

/// Replaces the error of a daemon that lacks a method of `feature`.
pub(crate) fn name_missing_feature(status: Status, feature: Feature) -> Status {
    if lacks_method(&status) { unsupported(feature) } else { status }
}

/// The result of a call that an older daemon may not have.
pub(crate) trait Requires<T> {
    /// Unwraps the response. If the daemon lacks the method, the error names the feature.
    fn requires(self, feature: Feature) -> Result<T, Status>;
}

impl<T> Requires<T> for Result<Response<T>, Status> {
    fn requires(self, feature: Feature) -> Result<T, Status> {
        self.map(Response::into_inner).map_err(|status| name_missing_feature(status, feature))
    }
}
