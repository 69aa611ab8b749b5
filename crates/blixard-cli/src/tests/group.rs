//! Groups with replicas that are not healthy. The transcript `group_names` checks healthy ones.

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
    Script { vms, log, guest: Some(Echo(vec![Output::Exit(0)])), ..Script::default() }
}

#[tokio::test]
async fn replica_that_is_being_removed_is_left_out() {
    let daemon = Daemon::start(script([VmStatus::Healthy, VmStatus::Failed, VmStatus::Healthy]));
    let shown = daemon.blixard("vm show shop/web").await.out;
    assert!(shown.contains("2 of 3 replicas healthy") && !shown.contains("web-11"), "{shown}");
    let logs = daemon.blixard("logs shop/web").await.out;
    assert_eq!(logs, "web-0 | booted\nweb-2 | booted\nweb-10 | booted\n");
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
