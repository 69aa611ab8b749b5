//! How long a restore waits for its VM.

use std::time::Duration;

use blixard_api::v1::snapshot_service_server::SnapshotService;
use blixard_api::v1::{
    ListSnapshotsRequest, ListSnapshotsResponse, Operation, Restore, RestoreSnapshotRequest, Vm, VmStatus,
};
use tonic::{Request, Response};

use super::daemon::{Daemon, Reply, Script};
use super::vm::vm;

/// Finishes each restore at once.
#[derive(Clone, Copy)]
pub(super) struct Snapshots;

#[tonic::async_trait]
impl SnapshotService for Snapshots {
    async fn list(&self, _: Request<ListSnapshotsRequest>) -> Reply<ListSnapshotsResponse> {
        Ok(Response::new(ListSnapshotsResponse::default()))
    }

    async fn restore(&self, _: Request<RestoreSnapshotRequest>) -> Reply<Restore> {
        let operation = Some(Operation { ended_at_ms: Some(1), ..Operation::default() });
        Ok(Response::new(Restore { operation, deployed: true, ..Restore::default() }))
    }
}

#[tokio::test]
async fn restore_waits_for_health_deadline_or_timeout() {
    let spec = r#"{"health":{"deadlineMs":1200000}}"#.to_owned();
    let vms = vec![Vm { spec, ..vm("default/db", VmStatus::Running) }];
    let daemon = Daemon::start(Script { vms, ..Script::default() });
    // Ctrl-C after these minutes gives 130 if the command is still waiting.
    for (flags, minutes, code) in
        [("", 29, 130), ("", 31, 8), ("--timeout 5m", 6, 8), ("--timeout 50m", 45, 130)]
    {
        let words = format!("snapshot restore db first --confirm {flags}");
        let ran = daemon
            .adjusted(&words, |environment| {
                environment.interrupt = Box::pin(async move {
                    tokio::time::pause();
                    tokio::time::advance(Duration::from_mins(minutes)).await;
                    // Lets the command see an expired deadline first.
                    tokio::task::yield_now().await;
                });
            })
            .await;
        assert_eq!(ran.code, code, "{words} after {minutes} minutes: {ran}");
        tokio::time::resume();
    }
}
