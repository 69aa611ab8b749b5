//! Label selectors, and commands that act on several VMs.

use blixard_api::v1::{Vm, VmStatus};

use super::blixard;
use super::daemon::{Daemon, Script};
use super::deploy::all_well;
use super::nix::FakeNix;
use super::vm::{generation, vm};

fn daemon() -> Daemon {
    let labelled = |name, app: &str, status| Vm {
        spec: serde_json::json!({ "labels": { "app": app, "tier": "1" } }).to_string(),
        generations: vec![generation(2)],
        ..vm(name, status)
    };
    let vms = vec![
        labelled("default/db", "db", VmStatus::Healthy),
        labelled("shop/db", "db", VmStatus::Failed),
        labelled("shop/web", "web", VmStatus::Healthy),
    ];
    Daemon::start(Script { vms, gone: true, events: all_well(), ..Script::default() })
}

#[tokio::test]
async fn wide_list_shows_age_and_labels_of_selected_vms() {
    insta::assert_snapshot!(daemon().blixard("vm list -o wide -l app=db,tier").await, @"
    NAME         STATUS    NODE   GENERATION   VCPUS   MEMORY   UPTIME   AGE     LABELS          REASON
    default/db   healthy   a      2            -       -        -        1h26m   app=db,tier=1
    shop/db      failed    a      2            -       -        -        1h26m   app=db,tier=1
    --- exit 0
    ");
}

#[tokio::test]
async fn one_failure_does_not_hide_other_results() {
    insta::assert_snapshot!(daemon().blixard("vm start db shop/db shop/web db").await, @"
    default/db: healthy on a
    shop/web: healthy on a
    --- stderr
    waiting up to 2m for 3 VMs to start
    error: VM shop/db failed to start
    hint: run `blixard vm show shop/db` or `blixard vm logs shop/db` for details
    --- exit 8
    ");
}

#[tokio::test]
async fn typo_in_one_name_changes_nothing() {
    let daemon = daemon();
    assert_eq!(daemon.blixard("vm delete db shop/wbe").await.code, 5);
    assert!(!daemon.calls().contains("delete"));
}

#[tokio::test]
async fn selector_result_is_always_json_list() {
    let result = daemon().blixard("vm restart -l app=db --tenant default --json").await.json();
    assert_eq!(result["vms"].as_array().map(Vec::len), Some(1));
    assert_eq!(result["vms"][0]["vm"], "default/db");
}

#[tokio::test]
async fn selector_must_be_valid_and_match() {
    let daemon = daemon();
    for (words, code) in
        [("", 2), ("--selector=", 2), ("db -l app=db", 2), ("db --tenant shop", 2), ("-l app=none", 5)]
    {
        assert_eq!(daemon.blixard(&format!("vm stop {words}")).await.code, code, "{words}");
    }
}

#[tokio::test]
async fn deleting_by_selector_requires_confirm() {
    let daemon = daemon();
    assert_eq!(daemon.blixard("vm delete -l app=db").await.code, 6);
    assert!(!daemon.calls().contains("delete"));
    assert_eq!(daemon.blixard("vm delete -l app=db -y").await.out, "default/db: deleted\nshop/db: deleted\n");
}

#[tokio::test]
async fn more_vms_than_parallel_limit_keep_their_order() {
    let names: Vec<String> = (0..70).map(|number| format!("default/vm-{number}")).collect();
    let vms = names.iter().map(|name| vm(name, VmStatus::Stopped)).collect();
    let ran = Daemon::start(Script { vms, ..Script::default() }).blixard("vm stop -l !keep -o wide").await;
    assert_eq!(ran.out.lines().map(|line| line.trim_end_matches(": stopped")).collect::<Vec<_>>(), names);
}

#[tokio::test]
async fn deploy_accepts_several_vms_of_one_flake() {
    let (daemon, nix) = (daemon(), FakeNix::new());
    for references in [".#a ./other#b", ". .#a"] {
        assert_eq!(blixard(&daemon.socket(), &nix.nix(), &format!("deploy {references}")).await.code, 2);
    }
    assert_eq!(blixard(&daemon.socket(), &nix.nix(), "deploy .#a #b .#a").await.code, 0);
    assert!(daemon.calls().contains(r#"deploy ["a", "b"]"#));
}

#[tokio::test]
async fn deploy_accepts_vms_of_both_outputs() {
    let (daemon, nix) = (daemon(), FakeNix::new());
    let ran = blixard(&daemon.socket(), &nix.nix(), "deploy .#a .#nixosConfigurations.b .#c").await;
    assert_eq!(ran.code, 0, "{ran}");
    assert!(daemon.calls().contains(r#"deploy ["a", "c"]"#));
}
