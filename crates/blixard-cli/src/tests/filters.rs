//! List filters and optional details.

use blixard_api::v1::{LogLine, VmStatus};

use super::daemon::{Daemon, Script};
use super::vm::vm;

#[tokio::test]
async fn vm_list_filters_by_node_and_status() {
    let elsewhere = blixard_api::v1::Vm { node: "b".to_owned(), ..vm("shop/db", VmStatus::Failed) };
    let vms = vec![vm("shop/web", VmStatus::Failed), elsewhere, vm("shop/ok", VmStatus::Healthy)];
    let daemon = Daemon::start(Script { vms, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("vm list --status failed").await, @"
    NAME       STATUS   NODE   GENERATION   VCPUS   MEMORY    REASON
    shop/web   failed   a      2            1       256 MiB
    shop/db    failed   b      2            1       256 MiB
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("vm list --status failed --node a").await, @"
    NAME       STATUS   NODE   GENERATION   VCPUS   MEMORY    REASON
    shop/web   failed   a      2            1       256 MiB
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("vm list --status ill").await, @"
    --- stderr
    error: invalid value 'ill' for '--status <STATUS>'
      [possible values: pending, fetching, starting, running, healthy, unhealthy, paused, stopping, stopped, failed, succeeded, deleting]

    For more information, try '--help'.
    --- exit 2
    ");
}

#[tokio::test]
async fn pending_vm_is_not_listed_on_last_node() {
    let vms = vec![vm("shop/web", VmStatus::Pending), vm("shop/db", VmStatus::Stopped)];
    let daemon = Daemon::start(Script { vms, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("vm list --node a").await, @"
    NAME      STATUS    NODE   GENERATION   VCPUS   MEMORY    REASON
    shop/db   stopped   a      2            1       256 MiB
    --- exit 0
    ");
}

#[tokio::test]
async fn vm_show_summarizes_spec() {
    let spec = include_str!("../../../../checks/offline/snapshots/whole.spec.json");
    let whole = blixard_api::v1::Vm { spec: spec.to_owned(), ..vm("shop/web", VmStatus::Healthy) };
    let daemon = Daemon::start(Script { vms: vec![whole], ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("vm show shop/web").await, @"
    Name:         shop/web
    Status:       healthy
    Desired:      running
    Node:         a
    Outbound:     all
    Generation:   2
    Resources:    2 vCPUs, 1024 MiB of memory
    Interfaces:   tap vm-web 02:00:00:00:00:02 on br0
    Volumes:      data (local, 100 MiB), state (local, 4096 MiB)
    Health check: must stay up for 3s, then tcp 10.0.0.2:22
    Labels:       app=web
    Epoch:        3
    Failures:     0
    Source:       git+file:///home/me/infra
    --- exit 0
    ");
}

#[tokio::test]
async fn timestamps_flag_prefixes_log_lines() {
    let log = vec![Ok(LogLine { at_ms: 1_700_000_000_000, text: "hello".to_owned(), ..LogLine::default() })];
    let daemon = Daemon::start(Script { log, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("vm logs -t web").await, @"
    2023-11-14T22:13:20Z hello
    --- exit 0
    ");
}

#[tokio::test]
async fn uptime_and_exit_status_are_shown() {
    let up =
        blixard_api::v1::Vm { started_at_ms: super::NOW_MS - 90_000, ..vm("shop/web", VmStatus::Healthy) };
    let ended = blixard_api::v1::Vm { exit_status: Some(7), ..vm("shop/job", VmStatus::Failed) };
    let daemon = Daemon::start(Script { vms: vec![up, ended], ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("vm list -o wide").await, @"
    NAME       STATUS    NODE   GENERATION   VCPUS   MEMORY    UPTIME   AGE   LABELS   REASON
    shop/web   healthy   a      2            1       256 MiB   1m       -     -
    shop/job   failed    a      2            1       256 MiB   -        -     -
    --- exit 0
    ");
    assert!(
        daemon
            .blixard("vm show shop/web")
            .await
            .out
            .contains("Started:      2025-11-23T23:58:30Z (1m ago)\n")
    );
    assert!(daemon.blixard("vm show shop/job").await.out.contains("Exit status:  7\n"));
}
