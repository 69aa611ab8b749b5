//! How long `vm start`, `stop`, `restart` and `delete` wait, and their results if that is not long enough.

use blixard_api::v1::{Vm, VmStatus, Volume};

use super::daemon::{Daemon, Script};
use super::vm::{shop, vm};

#[tokio::test]
async fn requests_wait_as_long_as_the_spec_allows() {
    for (words, call) in [
        ("start hello", "set default/hello Running wait 120000 ms"),
        ("start hello --no-wait", "set default/hello Running wait 0 ms"),
        ("stop hello", "set default/hello Stopped wait 90000 ms"),
        ("stop hello --no-wait", "set default/hello Stopped wait 0 ms"),
        ("stop hello --no-wait --force", "set default/hello Stopped by force wait 0 ms"),
        ("restart hello", "restart default/hello wait 210000 ms"),
        ("restart hello --no-wait", "restart default/hello wait 0 ms"),
        ("delete hello", "delete default/hello wait 90000 ms"),
        ("delete hello --volumes --confirm --no-wait", "delete default/hello with its files wait 0 ms"),
    ] {
        let daemon = Daemon::start(shop());
        let ran = daemon.blixard(&format!("vm {words}")).await;
        let calls = daemon.calls();
        assert!(calls.ends_with(&format!("{call}, id of 16 bytes")), "{words}: {calls}");
        if words.contains("--no-wait") {
            assert_eq!((ran.code, ran.err.as_str()), (0, ""), "{words}");
        }
    }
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
async fn waiting_start_prints_why_vm_is_pending() {
    let pending = Vm { reason: "no eligible node".to_owned(), ..vm("default/big", VmStatus::Pending) };
    let frames = [vec![vec![pending]; 3], vec![vec![vm("default/big", VmStatus::Healthy)]]].concat();
    let ran = Daemon::start(Script { frames, ..Script::default() }).polling("vm start big").await;
    let expected = "waiting up to 2m for default/big to start\ndefault/big: pending: no eligible node\n";
    assert!(ran.err.starts_with(expected) && ran.err.matches("pending").count() == 1, "{ran}");
    assert_eq!(ran.out, "default/big: healthy on a\n");
}

#[tokio::test]
async fn unfinished_change_exits_with_8() {
    let mut script = shop();
    script.vms[0].set_status(VmStatus::Stopping);
    let daemon = Daemon::start(script);
    for (words, error, hint) in [
        (
            "start shop/web",
            "VM shop/web is pending: no host has room:\n    a: 100 MiB free",
            "it starts as soon as a node is eligible; see `blixard vm explain shop/web`",
        ),
        (
            "stop hello",
            "VM default/hello is stopping",
            "run `blixard vm show default/hello` or `blixard vm logs default/hello` for details",
        ),
        (
            "delete hello",
            "VM default/hello is still stopping",
            "the deletion continues in the background; check it with `blixard vm list`",
        ),
    ] {
        let ran = daemon.blixard(&format!("vm {words}")).await;
        assert!(ran.code == 8 && ran.err.ends_with(&format!("error: {error}\nhint: {hint}\n")), "{ran}");
    }
}

#[tokio::test]
async fn kept_files_have_full_paths_only_on_hosts_with_a_known_state_directory() {
    let volume = |name: &str, node: &str| Volume {
        volume: format!("default/hello:{name}"),
        node: node.to_owned(),
        image: format!("{name}.img"),
        ..Volume::default()
    };
    let volumes = vec![volume("data", "a"), volume("old", "b")];
    let state_dirs = [("b".to_owned(), "/srv/vms/default/hello".to_owned())].into();
    let daemon = Daemon::start(Script { volumes, state_dirs, ..shop() });
    insta::assert_snapshot!(daemon.blixard("vm delete hello --no-wait").await, @"
    default/hello: deleting
    --- stderr
    kept on a: any files in vms/default/hello of the state directory
    kept volume default/hello:data on a: vms/default/hello/data.img of the state directory; delete it with `blixard volume delete default/hello:data --confirm`, which destroys its data
    kept volume default/hello:old on b: /srv/vms/default/hello/old.img; delete it with `blixard volume delete default/hello:old --confirm`, which destroys its data
    --- exit 0
    ");
}

#[tokio::test]
async fn more_vms_than_parallel_limit_keep_their_order() {
    let names: Vec<String> = (0..70).map(|number| format!("default/vm-{number}")).collect();
    let vms = names.iter().map(|name| vm(name, VmStatus::Stopped)).collect();
    let ran = Daemon::start(Script { vms, ..Script::default() }).blixard("vm stop -l !keep -o wide").await;
    assert_eq!(ran.out.lines().map(|line| line.trim_end_matches(": stopped")).collect::<Vec<_>>(), names);
}
