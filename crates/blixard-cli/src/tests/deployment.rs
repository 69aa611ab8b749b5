//! The records and the output of large deployments, and deployments whose VMs were not updated, but are healthy.

use blixard_api::v1::deploy_event::{Accepted, Event, StageReached};
use blixard_api::v1::{
    DeployEvent, DeployedVm, DeploymentRecord, DeploymentStatus, DeploymentStep, DeploymentStepStatus, Stage,
    VmChange,
};

use super::daemon::{Daemon, Script};
use super::deploy::{Events, deploy, event, finished, stage};
use super::deploy_wait::time_out;
use super::nix::FakeNix;

#[tokio::test]
async fn show_groups_many_vms_with_the_same_result() {
    let step = |name| DeploymentStep {
        vm: format!("shop/{name}"),
        generation_before: Some(1),
        generation: 2,
        status: DeploymentStepStatus::Done.into(),
        ..DeploymentStep::default()
    };
    let mut steps: Vec<_> = ('a'..='t').map(step).collect();
    for (step, node) in steps.iter_mut().skip(17).zip(["n1", "n2"]) {
        step.set_status(DeploymentStepStatus::Waiting);
        step.reason = format!("no \u{1b}[2Jroom on {node}");
    }
    let removed = (0..13).map(|index| format!("shop/api-{index}")).collect();
    let deployments = vec![DeploymentRecord { number: 7, steps, removed, ..DeploymentRecord::default() }];
    let daemon = Daemon::start(Script { deployments, ..Script::default() });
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

/// Deployment 2 of the group `api`, whose replicas reach these stages while they are healthy on generation 1.
fn replicas(stages: &[(Stage, &str)]) -> Events {
    let name = |index: usize| format!("shop/api-{index}");
    let vm = |index| DeployedVm { vm: name(index), generation: 2, change: VmChange::Changed.into() };
    let accepted = Accepted { vms: (0..stages.len()).map(vm).collect(), number: 2, ..Default::default() };
    let stages = stages.iter().enumerate().map(|(index, (stage, detail))| StageReached {
        vm: name(index),
        stage: (*stage).into(),
        detail: (*detail).to_owned(),
        healthy_generation: Some(1),
        group: "shop/api".to_owned(),
        ..Default::default()
    });
    std::iter::once(Event::Accepted(accepted)).chain(stages.map(Event::Stage)).map(event).collect()
}

#[tokio::test]
async fn reverted_canary_is_no_outage() {
    let (reason, console) = ("shop/api-0: exited with status 1", "starting\nno config\n".repeat(4));
    let canary =
        format!("rolled back to generation 1: exited with status 1; last console output:\n{console}");
    let skipped = format!("not updated: {reason}");
    let mut events =
        replicas(&[(Stage::Failed, &canary), (Stage::Failed, &skipped), (Stage::Failed, &skipped)]);
    events.push(finished(false));
    let status = DeploymentStatus::Reverted.into();
    let deployments = vec![DeploymentRecord { status, reason: reason.to_owned(), ..Default::default() }];
    let (daemon, nix) = (Daemon::start(Script { events, deployments, ..Script::default() }), FakeNix::new());
    let ran = daemon.with_nix(&nix, "deploy").await;
    insta::assert_snapshot!(ran.err.split_once("recorded as deployment 2\n").unwrap().1, @"
    shop/api-0: healthy; rolled back to generation 1: exited with status 1
    shop/api-1: healthy; not updated: shop/api-0: exited with status 1
    shop/api-2: healthy; not updated: shop/api-0: exited with status 1
    error: deployment 2 was reverted; no VM is unhealthy
      shop/api: 3 of 3 replicas are healthy on generation 1
      shop/api-0: healthy; rolled back to generation 1: exited with status 1; last console output:
      starting
      no config
    hint: run `blixard vm show VM` and `blixard vm logs VM` for details
    hint: run `blixard deployment show 2` to see what was updated or reverted
    ");
    assert_eq!(ran.code, 8);
    let json = daemon.with_nix(&nix, "deploy --json").await.json();
    assert_eq!(
        (&json["vms"][1]["stage"], &json["vms"][1]["healthyGeneration"]),
        (&"failed".into(), &1.into())
    );
}

#[tokio::test]
async fn timeout_during_a_canary_calls_no_replica_unhealthy() {
    let ran = time_out(replicas(&[(Stage::Waiting, "needs a promotion")]), "promotion", "", None).await;
    assert!(ran.code == 8 && ran.err.contains("has not finished; no VM is unhealthy"), "{ran}");
}

/// Of 120 replicas, the last 20 fail: one in its own way.
fn large_rollout() -> Events {
    let name = |index: usize| format!("default/web-{index}");
    let vm = |index| DeployedVm { vm: name(index), generation: 2, change: VmChange::Changed.into() };
    let accepted = Accepted { deployment_id: "0f".repeat(16), vms: (0..120).map(vm).collect(), number: 0 };
    let mut events = vec![event(Event::Accepted(accepted))];
    for index in 0..120 {
        let node = format!("n{}", index % 40);
        events.push(stage(&name(index), Stage::Starting, &node, ""));
        events.push(match index {
            ..100 => stage(&name(index), Stage::Healthy, &node, ""),
            110 => stage(&name(index), Stage::Failed, &node, "exited with status 2"),
            _ => stage(&name(index), Stage::Failed, &node, "exited with status 1"),
        });
    }
    events.push(finished(false));
    events
}

#[tokio::test]
async fn equal_vms_share_a_line_and_a_different_one_keeps_its_own() {
    let printed = deploy(large_rollout(), &FakeNix::new(), "").await.err;
    assert!(printed.lines().count() <= 25, "{printed}");
    for expected in [
        "VM default/web-0: generation 2 (changed)\n  and 119 more like it: default/web-1, ",
        "\n60 of 120 VMs are done\n",
        "\n108 of 120 VMs are done, 8 of them without success\n",
        "\ndefault/web-110: failed on n30: exited with status 2\n",
        "left out 236 lines",
        "and 18 more like it: default/web-101, ",
    ] {
        assert!(printed.contains(expected), "no {expected:?} in {printed}");
    }
}

#[tokio::test]
async fn unchanged_vms_have_no_progress_to_count() {
    let mut events = large_rollout();
    if let Some(Ok(DeployEvent { event: Some(Event::Accepted(accepted)) })) = events.first_mut() {
        accepted.vms.iter_mut().for_each(|vm| vm.change = VmChange::Unchanged.into());
    }
    let printed = deploy(events, &FakeNix::new(), "").await.err;
    assert!(!printed.contains("VMs are done"), "{printed}");
}

#[tokio::test]
async fn wide_output_has_every_line() {
    let printed = deploy(large_rollout(), &FakeNix::new(), "-o wide").await.err;
    assert_eq!(printed.matches(": starting on ").count(), 120);
    assert!(!printed.contains("like"), "{printed}");
}
