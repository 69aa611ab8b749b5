//! Commands that are given the name of a group of replicas.

use blixard_api::v1::guest_output::Output;
use blixard_api::v1::{LogLine, Vm, VmStatus};

use super::daemon::{Daemon, Script};
use super::guest::Echo;
use super::vm::vm;

/// The group `shop/web`, in the daemon's order. `web-11` is being removed, and `web-7` only looks like a replica.
fn script(statuses: [VmStatus; 3]) -> Script {
    let replica =
        |index: u32, status| Vm { group: "shop/web".to_owned(), ..vm(&format!("shop/web-{index}"), status) };
    let [first, second, third] = statuses;
    let vms = vec![
        vm("shop/db", VmStatus::Healthy),
        replica(0, first),
        replica(10, third),
        replica(11, VmStatus::Deleting),
        replica(2, second),
        vm("shop/web-7", VmStatus::Healthy),
    ];
    let log = vec![Ok(LogLine { text: "booted".to_owned(), ..LogLine::default() })];
    Script { vms, log, gone: true, guest: Some(Echo(vec![Output::Exit(0)])), ..Script::default() }
}

fn healthy() -> Daemon {
    Daemon::start(script([VmStatus::Healthy; 3]))
}

fn names(json: &serde_json::Value) -> Vec<&str> {
    json["vms"].as_array().unwrap().iter().map(|vm| vm["vm"].as_str().unwrap()).collect()
}

const REPLICAS: [&str; 3] = ["shop/web-0", "shop/web-2", "shop/web-10"];

#[tokio::test]
async fn commands_act_on_every_replica_in_order() {
    for verb in ["start", "stop --no-wait", "restart", "delete", "delete --dry-run", "show", "history"] {
        let ran = healthy().blixard(&format!("vm {verb} shop/web --json")).await;
        assert_eq!((ran.code, names(&ran.json())), (0, REPLICAS.to_vec()), "{verb}");
    }
    let explained = healthy().blixard("vm explain shop/web --json").await.json();
    assert_eq!(names(&explained).len(), 3);
}

#[tokio::test]
async fn groups_and_vms_can_be_mixed() {
    let started = healthy().blixard("vm start shop/web-2 shop/web shop/db --json").await.json();
    assert_eq!(names(&started), ["shop/web-2", "shop/web-0", "shop/web-10", "shop/db"]);
}

#[tokio::test]
async fn show_counts_healthy_replicas() {
    let daemon = Daemon::start(script([VmStatus::Healthy, VmStatus::Failed, VmStatus::Healthy]));
    insta::assert_snapshot!(daemon.blixard("vm show shop/web").await, @"
    Group:        shop/web
    Status:       2 of 3 replicas healthy

    NAME          STATUS    NODE   GENERATION   VCPUS   MEMORY    REASON
    shop/web-0    healthy   a      2            1       256 MiB
    shop/web-2    failed    a      2            1       256 MiB
    shop/web-10   healthy   a      2            1       256 MiB
    --- exit 0
    ");
    assert!(daemon.blixard("vm show shop/web-2").await.out.contains("\nGroup:        shop/web\n"));
}

#[tokio::test]
async fn list_filters_by_group() {
    let ran = healthy().blixard("vm list -q --group shop/web --status healthy").await;
    assert_eq!(ran.out, "shop/web-0\nshop/web-10\nshop/web-2\n");
}

#[tokio::test]
async fn restart_ends_at_first_unhealthy_replica() {
    let daemon = Daemon::start(script([VmStatus::Healthy, VmStatus::Failed, VmStatus::Healthy]));
    insta::assert_snapshot!(daemon.blixard("vm restart shop/web").await, @"
    shop/web-0: healthy on a
    --- stderr
    waiting up to 3m 30s for shop/web-0 to restart
    waiting up to 3m 30s for shop/web-2 to restart
    warning: not restarted, because another replica is not healthy: shop/web-10
    error: VM shop/web-2 failed to restart
    hint: run `blixard vm show shop/web-2` or `blixard vm logs shop/web-2` for details
    --- exit 8
    ");
    assert!(!daemon.calls().contains("restart shop/web-10"));
}

#[tokio::test]
async fn group_cannot_restart_without_waiting() {
    let daemon = healthy();
    assert_eq!(daemon.blixard("vm restart shop/web --no-wait").await.code, 2);
    assert!(!daemon.calls().contains("restart shop/web-"));
}

#[tokio::test]
async fn logs_name_each_replica() {
    assert_eq!(
        healthy().blixard("logs shop/web").await.out,
        "web-0 | booted\nweb-2 | booted\nweb-10 | booted\n"
    );
    let followed = healthy().blixard("logs -f shop/web --json").await.out;
    assert!(REPLICAS.iter().all(|vm| followed.contains(&format!(r#"{{"vm":"{vm}","#))), "{followed}");
}

#[tokio::test]
async fn logs_fail_if_no_replica_has_any() {
    let log = vec![Err(tonic::Status::failed_precondition("it has never run"))];
    let ran = Daemon::start(Script { log, ..script([VmStatus::Pending; 3]) }).blixard("logs shop/web").await;
    assert!(ran.code == 6 && ran.err.starts_with("warning: shop/web-0: it has never run\n"), "{ran}");
}

#[tokio::test]
async fn single_vm_commands_name_their_replica() {
    let daemon = Daemon::start(script([VmStatus::Failed, VmStatus::Healthy, VmStatus::Healthy]));
    for words in ["vm exec -n shop/web -- true", "vm diff shop/web", "vm console shop/web"] {
        let ran = daemon.blixard(words).await;
        let line = "using shop/web-2, the first healthy replica of shop/web\n";
        assert!(ran.code == 0 && ran.err.contains(line), "{words}: {ran}");
    }
    let ran = Daemon::start(script([VmStatus::Starting; 3])).blixard("vm exec -n shop/web -- true").await;
    assert_eq!(ran.err, "using shop/web-0 (starting); no replica of shop/web is healthy\n");
}

#[tokio::test]
async fn group_of_another_tenant_is_suggested() {
    let ran = healthy().blixard("vm show web").await;
    assert!(ran.code == 5 && ran.err.ends_with("hint: did you mean shop/web?\n"), "{ran}");
}
