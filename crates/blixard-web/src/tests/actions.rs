//! Each action shows its command, and makes the same call as that command.

use blixard_api::v1::*;

use super::{Client, Message, Status};

/// Confirms an action, and returns the request that `method` received.
async fn confirm<T: Message + Default>(action: &str, command: &str, method: &str) -> T {
    let mut client = Client::admin().await;
    let path = format!("/actions/{action}");
    client.shows(&path, &format!("<code>blixard {command}</code>")).await;
    let form = client.own_form().await;
    client.post(&path, &form).await;
    client.api.received(method).unwrap()
}

#[tokio::test]
async fn vm_actions_match_their_commands() {
    for (verb, desired) in [("start", Desired::Running), ("stop", Desired::Stopped)] {
        let request: SetDesiredRequest =
            confirm(&format!("{verb}/a/b"), &format!("vm {verb} a/b"), "VmService/SetDesired").await;
        assert_eq!((request.vm.as_str(), request.desired(), request.force), ("a/b", desired, false));
    }
    let request: RestartVmRequest = confirm("restart/a/b", "vm restart a/b", "VmService/Restart").await;
    assert_eq!(request.vm, "a/b");
    assert_eq!(confirm::<RunTaskRequest>("run/a/b", "task run a/b", "TaskService/Run").await.vm, "a/b");
    let request: CancelTaskRequest = confirm("cancel/a/b", "task cancel a/b", "TaskService/Cancel").await;
    assert_eq!(request.vm, "a/b");
    let request: RollbackVmRequest =
        confirm("rollback-vm/a/b/4", "vm rollback a/b 4", "DeploymentService/RollbackVm").await;
    assert_eq!((request.vm.as_str(), request.generation), ("a/b", Some(4)));
}

#[tokio::test]
async fn node_actions_match_their_commands() {
    for (verb, admission) in
        [("cordon", Admission::Cordoned), ("uncordon", Admission::Open), ("drain", Admission::Draining)]
    {
        let request: SetAdmissionRequest =
            confirm(&format!("{verb}/n1"), &format!("node {verb} n1"), "ClusterService/SetAdmission").await;
        assert_eq!(
            (request.node.as_str(), request.admission(), request.deadline_in_ms),
            ("n1", admission, None)
        );
    }
}

#[tokio::test]
async fn deployment_actions_match_their_commands() {
    for name in ["Promote", "Pause", "Resume", "Abort"] {
        let verb = name.to_lowercase();
        let method = format!("DeploymentService/{name}");
        let request: ControlDeploymentRequest =
            confirm(&format!("{verb}/7"), &format!("deployment {verb} 7"), &method).await;
        assert_eq!(request.number, 7);
    }
    let request: RollbackRequest =
        confirm("rollback/7", "rollback --to 7", "DeploymentService/Rollback").await;
    assert_eq!(request.to, Some(7));
}

#[tokio::test]
async fn crafted_link_cannot_put_text_into_a_command() {
    let mut client = Client::signed_in().await;
    for action in [
        "stop/web;reboot",
        "drain/$(id)",
        "drain/--help",
        "abort/0",
        "delete/web",
        "restore-backup/a/b/",
        "verify/a/b/0123abcd;id",
    ] {
        assert_eq!(client.get(&format!("/actions/{action}")).await.status(), 404, "{action}");
    }
    client.shows("/vms/a/b/logs?unit=x;reboot", "<code>blixard vm logs -f --journal </code>").await;
}

#[tokio::test]
async fn refusal_shows_its_cause_and_hint() {
    let mut client = Client::signed_in().await;
    client.api.fails(
        "VmService/Restart",
        blixard_api::hint::with_hint(Status::permission_denied("needs a role"), "run `x`"),
    );
    let form = client.own_form().await;
    let response = client.post("/actions/restart/web", &form).await;
    assert_eq!(response.status(), 403);
    assert!(response.body().contains("needs a role") && response.body().contains("run <code>x</code>"));
}

#[tokio::test]
async fn moves_are_confirmed() {
    let moved = confirm::<MoveVmRequest>("move/a/b", "vm move a/b", "OperationService/Move").await;
    assert_eq!((&*moved.vm, moved.dry_run), ("a/b", false));
    let command = "node drain n1 --move-volumes";
    let request: MoveVolumesRequest =
        confirm("move-volumes/n1", command, "OperationService/MoveVolumes").await;
    assert_eq!(request.node, "n1");
}

#[tokio::test]
async fn data_actions_match_their_commands() {
    let request: RestoreBackupRequest = confirm(
        "restore-backup/a/b/0123abcdef",
        "backup restore a/b 0123abcd --confirm",
        "VolumeBackupService/Restore",
    )
    .await;
    assert_eq!((&*request.id, request.dry_run), ("0123abcdef", false));
    let request: RestoreSnapshotRequest =
        confirm("restore-snapshot/a/b/c", "snapshot restore a/b c --confirm", "SnapshotService/Restore")
            .await;
    assert_eq!((&*request.vm, request.dry_run), ("a/b", false));
}

#[tokio::test]
async fn gitops_actions_match_their_commands() {
    assert!(!confirm::<SyncGitopsRequest>("sync/a", "gitops sync a", "GitopsService/Sync").await.force);
    let request: ControlGitopsRequest =
        confirm("resume-gitops/a", "gitops resume a", "GitopsService/Resume").await;
    assert_eq!(request.name, "a");
}
