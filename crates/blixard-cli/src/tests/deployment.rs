//! `blixard deployment`, `rollback`, `vm rollback`, and the order in a plan.

use blixard_api::v1::deploy_event::{Accepted, Event, Finished, Planned};
use blixard_api::v1::{
    DeployedVm, DeploymentKind, DeploymentRecord, DeploymentStatus, DeploymentStep, DeploymentStepStatus,
    Fate, PlannedVm, Stage, VmChange,
};

use super::daemon::{Daemon, Script};
use super::deploy::{Events, event, stage};
use super::nix::FakeNix;
use super::{NOW_MS, blixard};

fn script() -> Script {
    let step = |vm: &str, generation_before, status: DeploymentStepStatus, reason: &str| DeploymentStep {
        renamed_from: String::new(),
        wave: 0,
        canary: false,
        vm: vm.to_owned(),
        generation_before,
        generation: 2,
        status: status.into(),
        reason: reason.to_owned(),
    };
    let canary = DeploymentRecord {
        number: 7,
        kind: DeploymentKind::Deploy.into(),
        status: DeploymentStatus::AwaitingPromotion.into(),
        source: "git+file:///infra".to_owned(),
        commit: format!("{}-dirty", "ab".repeat(20)),
        by: "ci".to_owned(),
        started_at_ms: NOW_MS - 60_000,
        vms: 2,
        vms_done: 1,
        steps: vec![
            step("shop/web-0", Some(1), DeploymentStepStatus::Done, ""),
            step("shop/web-1", None, DeploymentStepStatus::Waiting, "needs a \u{1b}[2Jpromotion"),
        ],
        removed: vec!["shop/api-2".to_owned()],
        ..DeploymentRecord::default()
    };
    let rollback = DeploymentRecord {
        number: 6,
        kind: DeploymentKind::Rollback.into(),
        status: DeploymentStatus::Succeeded.into(),
        commit: String::new(),
        ended_at_ms: Some(NOW_MS),
        vms_done: 2,
        ..canary.clone()
    };
    Script { deployments: vec![canary, rollback], ..Script::default() }
}

#[tokio::test]
async fn list_shows_source_revision_user_and_result() {
    let daemon = Daemon::start(script());
    insta::assert_snapshot!(daemon.blixard("deployment list").await, @"
    NUMBER   KIND       STATUS               VMS   STARTED                BY   COMMIT           SOURCE
    7        deploy     awaiting-promotion   1/2   2025-11-23T23:59:00Z   ci   abababab-dirty   git+file:///infra
    6        rollback   succeeded            2/2   2025-11-23T23:59:00Z   ci   -                git+file:///infra
    --- exit 0
    ");
    assert_eq!(daemon.blixard("deployment ls -q").await.out, "7\n6\n");
    assert_eq!(daemon.blixard("deployment list --json").await.json()["deployments"][1]["kind"], "rollback");
}

#[tokio::test]
async fn show_lists_each_vm_and_next_command() {
    let daemon = Daemon::start(script());
    insta::assert_snapshot!(daemon.blixard("deployment show").await, @"
    Number:       7
    Kind:         deploy
    Status:       awaiting-promotion
    Source:       git+file:///infra
    Commit:       abababababababababababababababababababab-dirty
    By:           ci
    Started:      2025-11-23T23:59:00Z (1m ago)
    On failure:   revert-vm
    Removed:      shop/api-2

    NAME         GENERATION   STATUS    REASON
    shop/web-0   1 -> 2       done
    shop/web-1   2 (new)      waiting   needs a promotion
    --- stderr
    hint: run `blixard deployment promote 7` or `blixard deployment abort 7`
    --- exit 0
    ");
    assert_eq!(daemon.blixard("deployment show 7 --json").await.json()["vms"][1]["status"], "waiting");
    assert_eq!(daemon.calls(), "show 0\nshow 7");
}

#[tokio::test]
async fn show_groups_many_vms_that_fared_alike() {
    let mut script = script();
    let record = &mut script.deployments[0];
    let done = record.steps[0].clone();
    record.steps =
        ('a'..='t').map(|name| DeploymentStep { vm: format!("shop/{name}"), ..done.clone() }).collect();
    for (step, node) in record.steps.iter_mut().skip(17).zip(["n1", "n2"]) {
        step.set_status(DeploymentStepStatus::Waiting);
        step.reason = format!("no room on {node}");
    }
    record.removed = (0..13).map(|index| format!("shop/api-{index}")).collect();
    let daemon = Daemon::start(script);
    let shown = daemon.blixard("deployment show").await.out;
    insta::assert_snapshot!(&shown[shown.find("Removed").unwrap()..], @"
    Removed:      shop/api-0 and 12 more

    NAME                 GENERATION   STATUS    REASON
    shop/a and 17 more   1 -> 2       done
    shop/r and 1 more    1 -> 2       waiting   no room on n1
    ");
    let wide = daemon.blixard("deployment show -o wide").await.out;
    assert_eq!(wide.matches("shop/").count(), 33, "{wide}");
}

/// A rollback of one replica that waits for its turn, followed by `rest`.
fn rollback(rest: Events, hang: bool) -> Daemon {
    let vms =
        vec![DeployedVm { vm: "shop/web-0".to_owned(), generation: 1, change: VmChange::Changed.into() }];
    let accepted = event(Event::Accepted(Accepted { deployment_id: "0f".repeat(16), vms, number: 8 }));
    let first = vec![accepted, stage("shop/web-0", Stage::Waiting, "", "another replica is being updated")];
    Daemon::start(Script { events: [first, rest].concat(), hang, ..script() })
}

fn ending(last: Stage, good: bool) -> Events {
    vec![stage("shop/web-0", last, "a", ""), event(Event::Finished(Finished { good }))]
}

#[tokio::test]
async fn rollback_prints_like_deploy() {
    let daemon = rollback(ending(Stage::Healthy, true), false);
    insta::assert_snapshot!(daemon.blixard("rollback --to 6").await, @"
    --- stderr
    undoing the latest deployment
    VM shop/web-0: generation 1 (changed)
    recorded as deployment 8
    shop/web-0: waiting: another replica is being updated
    shop/web-0: healthy on a
    rolled back 1 VM (deployment 8)
    --- exit 0
    ");
    assert_eq!(daemon.blixard("vm rollback shop/web 1 --json").await.json()["number"], 8);
    insta::assert_snapshot!(daemon.calls(), @"
    rollback to Some(6), id of 16 bytes
    rollback shop/web to Some(1), id of 16 bytes
    ");
}

#[tokio::test]
async fn failed_or_lost_rollback_names_its_record() {
    for (rest, code) in [(ending(Stage::Failed, false), 8), (Vec::new(), 3)] {
        let ran = rollback(rest, false).blixard("rollback --own-flake /").await;
        assert!(ran.code == code && ran.err.contains("`blixard deployment show 8`"), "{ran}");
    }
}

#[tokio::test]
async fn unconfirmed_rollback_warns_against_repeating_it() {
    let ran = Daemon::start(script()).blixard("rollback --own-flake /").await;
    assert!(ran.code == 3 && ran.err.contains("before you run it again"), "{ran}");
}

#[tokio::test]
async fn rollback_returns_early_on_request() {
    let daemon = rollback(Vec::new(), true);
    let ran = daemon.blixard("rollback --own-flake / --no-wait").await;
    assert!(ran.code == 0 && ran.err.contains("committed the rollback of 1 VM"), "{ran}");
    let ran = daemon.blixard("rollback --own-flake / --timeout 1s").await;
    assert!(ran.code == 8 && ran.err.contains("timed out after 1s"), "{ran}");
}

#[tokio::test]
async fn plan_lists_vms_in_rollout_order() {
    let vm = |vm: &str, wave, canary| PlannedVm {
        vm: vm.to_owned(),
        change: VmChange::Changed.into(),
        generation: 2,
        fate: Fate::Restarts.into(),
        wave,
        canary,
        ..PlannedVm::default()
    };
    let vms = vec![vm("shop/app-0", 2, true), vm("shop/app-1", 3, false), vm("shop/db", 1, false)];
    let planned = event(Event::Planned(Planned { vms, id: String::new() }));
    let events = vec![planned, event(Event::Finished(Finished { good: true }))];
    let (daemon, nix) = (Daemon::start(Script { events, ..Script::default() }), FakeNix::new());
    insta::assert_snapshot!(blixard(&daemon.socket(), &nix.nix(), "deploy --dry-run").await.out, @"
    shop/db: changed, generation 2, restarts, wave 1
    shop/app-0: changed, generation 2, restarts, wave 2 (canary)
    shop/app-1: changed, generation 2, restarts, wave 3
    ");
    let plan = blixard(&daemon.socket(), &nix.nix(), "plan --json").await.json();
    assert_eq!((plan["vms"][0]["wave"].as_u64(), plan["vms"][0]["canary"].as_bool()), (Some(2), Some(true)));
}
