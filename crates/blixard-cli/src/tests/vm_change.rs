//! `blixard vm start`, `stop`, `restart` and `delete` of one VM.

use blixard_api::v1::{Desired, Vm, VmStatus};

use super::daemon::{Daemon, Script};
use super::vm::{shop, vm};

#[tokio::test]
async fn start_waits_until_vm_is_healthy() {
    let daemon = Daemon::start(shop());
    insta::assert_snapshot!(daemon.blixard("vm start hello").await, @"
    default/hello: healthy on a
    --- stderr
    waiting up to 2m for default/hello to start
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.calls(), @"
    get default/hello
    set default/hello Running wait 120000 ms, id of 16 bytes
    ");
}

#[tokio::test]
async fn start_waits_for_a_longer_health_deadline() {
    let spec = r#"{"health":{"deadlineMs":1200000}}"#.to_owned();
    let vms = vec![Vm { spec, ..vm("default/db", VmStatus::Healthy) }];
    let daemon = Daemon::start(Script { vms, ..Script::default() });
    assert_eq!(daemon.blixard("vm start db").await.err, "waiting up to 20m for default/db to start\n");
    assert!(daemon.calls().contains("Running wait 1200000 ms"), "{}", daemon.calls());
}

#[tokio::test]
async fn failed_start_exits_with_8() {
    let daemon = Daemon::start(shop());
    insta::assert_snapshot!(daemon.blixard("vm start shop/web").await, @"
    --- stderr
    waiting up to 2m for shop/web to start
    error: VM shop/web is pending: no host has room:
        a: 100 MiB free
    hint: it starts as soon as a node is eligible; see `blixard vm explain shop/web`
    --- exit 8
    ");
    let failed = Vm { reason: "exited with 1".to_owned(), ..vm("default/hello", VmStatus::Failed) };
    let daemon = Daemon::start(Script { changed: Some(Ok(failed)), ..shop() });
    let ran = daemon.blixard("vm start hello -o json").await;
    assert!(ran.out.contains(r#""status": "failed""#), "{ran}");
    assert_eq!(ran.code, 8, "{ran}");
}

#[tokio::test]
async fn no_wait_accepts_any_status() {
    let daemon = Daemon::start(shop());
    insta::assert_snapshot!(daemon.blixard("vm start shop/web --no-wait").await, @"
    shop/web: pending
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("vm stop hello --no-wait").await, @"
    default/hello: healthy
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("vm delete hello --no-wait").await, @"
    default/hello: deleting
    --- stderr
    kept on a: any files in vms/default/hello of the state directory
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.calls(), @"
    set shop/web Running wait 0 ms, id of 16 bytes
    set default/hello Stopped wait 0 ms, id of 16 bytes
    delete default/hello wait 0 ms, id of 16 bytes
    ");
}

#[tokio::test]
async fn stop_waits_for_spec_stop_timeout() {
    let stopped = Vm { desired: Desired::Stopped.into(), ..vm("default/hello", VmStatus::Stopped) };
    let daemon = Daemon::start(Script { changed: Some(Ok(stopped)), ..shop() });
    insta::assert_snapshot!(daemon.blixard("vm stop hello").await, @"
    default/hello: stopped
    --- stderr
    waiting up to 1m 30s for default/hello to stop
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.calls(), @"
    get default/hello
    set default/hello Stopped wait 90000 ms, id of 16 bytes
    ");
}

#[tokio::test]
async fn unfinished_stop_exits_with_8() {
    let stopping = vm("default/hello", VmStatus::Stopping);
    let daemon = Daemon::start(Script { changed: Some(Ok(stopping)), ..shop() });
    insta::assert_snapshot!(daemon.blixard("vm stop hello").await, @"
    --- stderr
    waiting up to 1m 30s for default/hello to stop
    error: VM default/hello is stopping
    hint: run `blixard vm show default/hello` or `blixard vm logs default/hello` for details
    --- exit 8
    ");
}

#[tokio::test]
async fn delete_reports_whether_vm_is_gone() {
    let daemon = Daemon::start(Script { gone: true, ..shop() });
    insta::assert_snapshot!(daemon.blixard("vm delete hello").await, @"
    default/hello: deleted
    --- stderr
    waiting up to 1m 30s for default/hello to be deleted
    kept on a: any files in vms/default/hello of the state directory
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("vm delete hello -o json").await, @r#"
    {
      "vm": "default/hello",
      "gone": true,
      "keptOn": "a",
      "keptVolumes": [],
      "keptDirectory": null,
      "keptVolumeFiles": []
    }
    --- stderr
    waiting up to 1m 30s for default/hello to be deleted
    kept on a: any files in vms/default/hello of the state directory
    --- exit 0
    "#);
    insta::assert_snapshot!(daemon.calls(), @"
    get default/hello
    delete default/hello wait 90000 ms, id of 16 bytes
    get default/hello
    delete default/hello wait 90000 ms, id of 16 bytes
    ");
    let daemon = Daemon::start(shop());
    insta::assert_snapshot!(daemon.blixard("vm delete hello").await, @"
    --- stderr
    waiting up to 1m 30s for default/hello to be deleted
    kept on a: any files in vms/default/hello of the state directory
    error: VM default/hello is still stopping
    hint: the deletion continues in the background; check it with `blixard vm list`
    --- exit 8
    ");
    insta::assert_snapshot!(daemon.blixard("vm delete missing").await, @"
    --- stderr
    error: VM default/missing not found
    hint: list the VMs with `blixard vm list`
    --- exit 5
    ");
}

#[tokio::test]
async fn volumes_flag_deletes_files() {
    let daemon = Daemon::start(Script { gone: true, ..shop() });
    insta::assert_snapshot!(daemon.blixard("vm delete hello --volumes --dry-run").await.out, @"
    default/hello: would be stopped on a (running generation 2)
    default/hello: would be deleted (generations: -)
    default/hello: its volumes would be deleted, with all other files of the VM
    ");
    let ran = daemon.blixard("vm delete hello --volumes --confirm --no-wait").await;
    assert!(ran.code == 0 && ran.err.is_empty(), "{ran}");
    assert!(daemon.calls().ends_with("delete default/hello with its files wait 0 ms, id of 16 bytes"));
}

#[tokio::test]
async fn delete_dry_run_changes_nothing() {
    let daemon = Daemon::start(shop());
    insta::assert_snapshot!(daemon.blixard("vm delete hello --dry-run").await, @"
    default/hello: would be stopped on a (running generation 2)
    default/hello: would be deleted (generations: -)
    default/hello: its volumes would be kept
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("vm delete hello --dry-run -o json").await, @r#"
    {
      "vm": "default/hello",
      "stopsOn": "a",
      "generations": [],
      "volumes": false,
      "removedVolumes": []
    }
    --- exit 0
    "#);
    insta::assert_snapshot!(daemon.calls(), @"
    get default/hello
    get default/hello
    ");
}

#[tokio::test]
async fn restart_waits_for_stop_and_start() {
    let daemon = Daemon::start(shop());
    insta::assert_snapshot!(daemon.blixard("vm restart hello").await, @"
    default/hello: healthy on a
    --- stderr
    waiting up to 3m 30s for default/hello to restart
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("vm restart hello --no-wait").await, @"
    default/hello: healthy on a
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.calls(), @"
    get default/hello
    restart default/hello wait 210000 ms, id of 16 bytes
    restart default/hello wait 0 ms, id of 16 bytes
    ");
}

#[tokio::test]
async fn waiting_start_prints_why_vm_is_pending() {
    let pending = Vm { reason: "no eligible node".to_owned(), ..vm("default/big", VmStatus::Pending) };
    let frames = [vec![vec![pending]; 3], vec![vec![vm("default/big", VmStatus::Healthy)]]].concat();
    let ran = Daemon::start(Script { frames, ..Script::default() }).polling("vm start big").await;
    let expected = "waiting up to 2m for default/big to start\ndefault/big: pending: no eligible node\n";
    assert!(ran.err.starts_with(expected) && ran.err.matches("pending").count() == 1, "{ran}");
    assert_eq!(ran.out, "default/big: healthy on a\n");
}

#[tokio::test]
async fn only_forced_stop_sends_force() {
    let daemon = Daemon::start(shop());
    daemon.blixard("vm stop hello --no-wait").await;
    assert!(!daemon.calls().contains("force"));
    daemon.blixard("vm stop hello --no-wait --force").await;
    assert!(daemon.calls().contains("force\nset default/hello Stopped"));
}
