//! `blixard doctor`, on a fake machine.

use blixard_api::v1::monitoring_service_server::MonitoringService;
use blixard_api::v1::{self, MemberStatus, StatusResponse};
use tonic::{Request, Response};

use super::blixard_with;
use super::daemon::{Daemon, Reply, Script};
use super::node::nodes;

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

#[derive(Clone, Default)]
pub(super) struct Problems(Vec<v1::Problem>);

#[tonic::async_trait]
impl MonitoringService for Problems {
    async fn health(&self, _: Request<v1::ClusterHealthRequest>) -> Reply<v1::ClusterHealth> {
        Ok(Response::new(v1::ClusterHealth { problems: self.0.clone(), ..v1::ClusterHealth::default() }))
    }
}

fn with_problems(problems: Vec<v1::Problem>) -> Daemon {
    Daemon::start(Script { nodes: nodes(), problems: Some(Problems(problems)), ..Script::default() })
}

/// The part of the report from its list of nodes on, when this many VMs have the same problem.
async fn report_with_failed_backups(vms: usize) -> String {
    let problem = |index| v1::Problem {
        severity: v1::Severity::Warning.into(),
        subject: Some(v1::problem::Subject::Vm(format!("shop/db-{index}"))),
        summary: format!("has a failed backup: cause {index}"),
        ..v1::Problem::default()
    };
    let ran = with_problems((0..vms).map(problem).collect()).blixard("doctor --report").await;
    ran.out.split_once("Nodes:\n").unwrap().1.to_owned()
}

#[tokio::test]
async fn report_has_one_entry_for_equal_problems_of_more_than_twelve_vms() {
    assert_eq!(
        report_with_failed_backups(13).await.lines().collect::<Vec<_>>(),
        [
            "  a: Blixard 0.1.0, x86_64-linux, Linux 6.12.4, Nix 2.26.3, 16 CPUs, 65536 MiB, KVM, 3 VMs",
            "  witness: never connected",
            "Problems:",
            "  warning: shop/db-0 has a failed backup",
            "    and 12 more like it: shop/db-1, shop/db-2, shop/db-3, …",
        ]
    );
    assert_eq!(report_with_failed_backups(12).await.matches("has a failed backup\n").count(), 12);
}

#[tokio::test]
async fn report_tells_no_problems_from_unknown_ones() {
    assert!(report_with_failed_backups(0).await.ends_with(" none\n"));
    assert!(daemon("", "0.0.0").blixard("doctor --report").await.out.ends_with(" unknown\n"));
}

#[tokio::test]
async fn network_problem_of_a_host_fails_a_check() {
    let problem = v1::Problem {
        kind: "network".to_owned(),
        subject: Some(v1::problem::Subject::Node("a".to_owned())),
        summary: "drops the guests' packets".to_owned(),
        command: "blixard network check".to_owned(),
        ..v1::Problem::default()
    };
    let ran = with_problems(vec![problem]).blixard("doctor").await;
    assert!(ran.code == 8 && ran.out.contains("failed   network  a drops the guests' packets\n"), "{ran}");
}
