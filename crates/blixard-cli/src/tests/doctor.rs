//! `blixard doctor`, on a fake machine.

use blixard_api::v1::{MemberStatus, StatusResponse};

use super::blixard_with;
use super::daemon::{Daemon, Script};

fn daemon(unreachable: &str, version: &str) -> Daemon {
    let member = |name: &str, unreachable: &str| MemberStatus {
        name: name.to_owned(),
        address: format!("{name}:7440"),
        unreachable: unreachable.to_owned(),
        ..MemberStatus::default()
    };
    let status = StatusResponse {
        version: version.to_owned(),
        node_name: "a".to_owned(),
        leader_name: "a".to_owned(),
        members: vec![member("a", ""), member("b", unreachable)],
        ..StatusResponse::default()
    };
    Daemon::start(Script { status, ..Script::default() })
}

#[tokio::test]
async fn machine_is_checked_without_daemon() {
    insta::assert_snapshot!(blixard_with("/nonexistent/socket".as_ref(), "doctor", |_| {}).await, @"
    ok       kvm      /dev/kvm is usable
    ok       nix      nix (Nix) 2.26.3
    ok       systemd  systemd 257
    ok       cgroups  cgroup v2 with the cpu, memory and pids controllers
    ok       disk     20.0 GiB free for /nix/store
    ok       clock    the clock is synchronized
    failed   daemon   cannot connect to blixardd at /nonexistent/socket: No such file or directory (os error 2)
                      fix: run `systemctl start blixardd`; if that fails, see `journalctl -u blixardd`
    skipped  peers    requires the daemon
    --- stderr
    error: 1 check failed
    --- exit 8
    ");
}

#[tokio::test]
async fn report_needs_no_daemon() {
    let ran = blixard_with("/nonexistent/socket".as_ref(), "doctor --report --json", |_| {}).await;
    let report = &ran.json()["report"];
    assert_eq!(report["machine"]["kernel"], "6.12.1");
    assert!(report["nodes"].is_null(), "{report}");
}

#[tokio::test]
async fn warning_does_not_fail_command() {
    let ran = daemon("", "0.0.0").blixard("doctor --json").await;
    assert_eq!((ran.code, &ran.json()["ok"]), (0, &true.into()));
    assert_eq!(ran.json()["checks"][6]["status"], "warning");
}

#[tokio::test]
async fn unreachable_peer_fails_with_fix() {
    let ran = daemon("timed out", env!("CARGO_PKG_VERSION")).blixard("doctor --json").await;
    assert_eq!(ran.code, 8, "{ran}");
    insta::assert_snapshot!(format!("{:#}", ran.json()["checks"][7]), @r#"
    {
      "detail": "b at b:7440 is unreachable: timed out",
      "fix": "check that blixardd runs on each server, and that the firewall allows the port of `cluster.listen`",
      "name": "peers",
      "status": "failed"
    }
    "#);
}
