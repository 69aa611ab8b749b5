//! The names of statuses and of the API's other enum values. The CLI prints them in JSON, so they never change.

use crate::v1::{self, Severity};

/// The status of a VM whose host does not respond. Its last reported status may be out of date.
pub const HOST_DOWN: &str = "host down";

/// An enum of the API whose values have names.
pub trait Label: TryFrom<i32> + Default {
    /// The names of all known values.
    const LABELS: &[&str];

    /// The name of this value.
    fn label(self) -> &'static str;

    /// The name of an encoded value. A value from a newer daemon is `unknown`.
    fn label_of(number: i32) -> &'static str {
        Self::try_from(number).unwrap_or_default().label()
    }
}

macro_rules! labels {
    ($($enum:ident { $($variant:ident: $label:literal),* $(,)? })*) => {$(
        impl Label for v1::$enum {
            const LABELS: &[&str] = &[$($label),*];

            fn label(self) -> &'static str {
                match self {
                    $(Self::$variant => $label,)*
                    Self::Unspecified => "unknown",
                }
            }
        }
    )*};
}

labels! {
    BackupHealth { Waiting: "waiting", Current: "current", Failed: "failed", Overdue: "overdue", Unprotected: "unprotected" }
    CertificateSource { None: "none", Http01: "http-01", Dns01: "dns-01", Secret: "secret" }
    DeploymentKind { Deploy: "deploy", Rollback: "rollback", VmRollback: "vm-rollback", Secret: "secret", SecretRollback: "secret-rollback", Scale: "scale" }
    DeploymentStatus {
        Running: "running",
        Paused: "paused",
        AwaitingPromotion: "awaiting-promotion",
        Reverting: "reverting",
        Succeeded: "succeeded",
        Failed: "failed",
        Reverted: "reverted",
        Aborted: "aborted",
        Superseded: "superseded",
    }
    DeploymentStepStatus {
        Waiting: "waiting",
        Starting: "starting",
        Checking: "checking",
        Done: "done",
        Failed: "failed",
        Skipped: "skipped",
        Superseded: "superseded",
        Reverting: "reverting",
        Reverted: "reverted",
    }
    Desired { Running: "running", Stopped: "stopped" }
    DiffKind { Added: "added", Removed: "removed", Changed: "changed" }
    GenerationOutcome {
        Unproven: "unproven",
        Healthy: "healthy",
        Succeeded: "succeeded",
        Failed: "failed",
        Reverted: "reverted",
    }
    GitopsStatus {
        Waiting: "waiting",
        Building: "building",
        Deploying: "deploying",
        AwaitingPromotion: "awaiting-promotion",
        Deployed: "deployed",
        BuildFailed: "build-failed",
        Failed: "failed",
        Reverted: "reverted",
        Aborted: "aborted",
        Superseded: "superseded",
        Refused: "refused",
        FetchFailed: "fetch-failed",
        Paused: "paused",
    }
    MemberRole { Voter: "voter", Learner: "learner" }
    NodeState {
        Joining: "joining",
        Ready: "ready",
        Leaving: "leaving",
        Cordoned: "cordoned",
        Draining: "draining",
        Lost: "lost",
    }
    OperationKind {
        Snapshot: "snapshot",
        Export: "export",
        Backup: "backup",
        Restore: "restore",
        Rehearsal: "rehearsal",
        Verification: "verification",
        Move: "move",
        Rename: "rename",
    }
    MoveMethod { Live: "live", Restart: "restart", Offline: "offline" }
    OperationPhase {
        Stopping: "stopping",
        Copying: "copying",
        Uploading: "uploading",
        Sending: "sending",
        Installing: "installing",
        Booting: "booting",
        Removing: "removing",
        Preparing: "preparing",
        Fetching: "fetching",
        Starting: "starting",
        Verifying: "verifying",
        Migrating: "migrating",
        Comparing: "comparing",
        Switching: "switching",
    }
    OperationStatus { Running: "running", Succeeded: "succeeded", Failed: "failed", Cancelled: "cancelled" }
    PortProtocol { Tcp: "tcp", Udp: "udp" }
    Role { Server: "server", Host: "host", Builder: "builder" }
    SnapshotReason { Request: "request", Restore: "restore", Update: "update", Revert: "revert" }
    Stage {
        Waiting: "waiting",
        Placing: "placing",
        Fetching: "fetching",
        Starting: "starting",
        Checking: "checking",
        Healthy: "healthy",
        Stopped: "stopped",
        Failed: "failed",
        Runs: "running",
        Succeeded: "succeeded",
        Superseded: "superseded",
    }
    TaskRunStatus {
        Pending: "pending",
        Running: "running",
        Succeeded: "succeeded",
        Failed: "failed",
        Cancelled: "cancelled",
    }
    TaskTrigger { Deployment: "deployment", Request: "request", Schedule: "schedule" }
    VmChange { Added: "added", Changed: "changed", Unchanged: "unchanged" }
    VmStatus {
        Pending: "pending",
        Fetching: "fetching",
        Starting: "starting",
        Running: "running",
        Healthy: "healthy",
        Unhealthy: "unhealthy",
        Paused: "paused",
        Stopping: "stopping",
        Stopped: "stopped",
        Failed: "failed",
        Succeeded: "succeeded",
        Deleting: "deleting",
    }
    VolumeState { Promised: "reserved", Made: "created", Deleting: "deleting", GivenUp: "abandoned" }
}

/// Turns the label of a node's state into the status that people see. JSON keeps `draining` for a finished drain,
/// because scripts wait for that value.
pub fn node_status(state: &'static str, vms: u64) -> &'static str {
    if state == "draining" && vms == 0 { "drained" } else { state }
}

/// A severity from a newer daemon counts as a warning.
pub fn severity(severity: Severity) -> &'static str {
    if severity == Severity::Critical { "critical" } else { "warning" }
}

/// Whether a volume's VM is running with it, only lists it in its spec, or does neither.
pub fn volume_use(volume: &v1::Volume) -> &'static str {
    match (volume.in_use, volume.wanted) {
        (true, _) => "in use",
        (false, true) => "wanted",
        (false, false) => "unused",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_of_a_newer_daemon_is_unknown() {
        assert_eq!([1, 0, 99].map(v1::Role::label_of), ["server", "unknown", "unknown"]);
    }
}
