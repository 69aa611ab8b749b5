//! The result of a deployment whose VMs were not updated, but are healthy.

use blixard_api::v1::deploy_event::{Accepted, Event, Finished, StageReached};
use blixard_api::v1::{DeployedVm, DeploymentRecord, DeploymentStatus, Stage, VmChange};

use super::blixard;
use super::daemon::{Daemon, Script};
use super::deploy::{Events, deploy, event, stage};
use super::deploy_wait::time_out;
use super::nix::FakeNix;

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
    events.push(event(Event::Finished(Finished { good: false })));
    let status = DeploymentStatus::Reverted.into();
    let deployments = vec![DeploymentRecord { status, reason: reason.to_owned(), ..Default::default() }];
    let (daemon, nix) = (Daemon::start(Script { events, deployments, ..Script::default() }), FakeNix::new());
    let ran = blixard(&daemon.socket(), &nix.nix(), "deploy").await;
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
    let json = blixard(&daemon.socket(), &nix.nix(), "deploy --json").await.json();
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

#[tokio::test]
async fn deployment_without_changes_deploys_nothing() {
    let vms =
        vec![DeployedVm { vm: "shop/db".to_owned(), generation: 1, change: VmChange::Unchanged.into() }];
    let events = vec![
        event(Event::Accepted(Accepted { vms, ..Default::default() })),
        stage("shop/db", Stage::Healthy, "a", ""),
        event(Event::Finished(Finished { good: true })),
    ];
    let ran = deploy(events, &FakeNix::new(), "").await;
    assert!(ran.err.ends_with("\n1 VM is up to date\ntook …\n"), "{ran}");
}
