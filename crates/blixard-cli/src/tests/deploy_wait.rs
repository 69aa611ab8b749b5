//! `blixard deploy --no-wait`, `--until-promotion` and `--timeout`.

use std::time::Duration;

use blixard_api::v1::deploy_event::{Accepted, Event, Unlisted};
use blixard_api::v1::{DeployedVm, Stage, UnlistedVm};

use super::Run;
use super::daemon::Daemon;
use super::deploy::{Events, accepted, deploy, deploy_until, evaluated, event, stage};
use super::nix::FakeNix;
use crate::terminal::Terminal;

/// Deploys with a timeout of one hour, which passes as soon as `word` is printed.
pub(super) async fn time_out(
    events: Events,
    word: &'static str,
    flags: &str,
    terminal: Option<Terminal>,
) -> Run {
    let pass_an_hour = async {
        tokio::time::pause();
        tokio::time::advance(Duration::from_hours(1)).await;
        tokio::time::resume();
        std::future::pending::<()>().await;
    };
    deploy_until(events, word, &format!("--timeout 1h {flags}"), terminal, pass_an_hour).await
}

/// The end of the output, from the first `start`.
fn end(ran: &Run, start: &str) -> String {
    let (_, end) = ran.err.split_once(start).unwrap_or_else(|| panic!("{ran}"));
    format!("{start}{end}--- exit {}", ran.code)
}

#[tokio::test]
async fn until_promotion_fails_if_another_vm_has_failed() {
    let promotion = blixard_model::rollout_wait::Wait::Promotion(7).to_string();
    for (other, code) in [(Stage::Healthy, 0), (Stage::Failed, 8)] {
        let vms =
            ["shop/web-1", "shop/db"].map(|vm| DeployedVm { vm: vm.to_owned(), ..DeployedVm::default() });
        let events = vec![
            event(Event::Accepted(Accepted { vms: vms.into(), ..Accepted::default() })),
            stage("shop/web-1", Stage::Waiting, "", &promotion),
            stage("shop/db", Stage::Starting, "a", ""),
            stage("shop/db", other, "a", ""),
        ];
        let words = "deploy --until-promotion --json";
        let ran = Daemon::hanging_after(events).with_nix(&FakeNix::new(), words).await;
        assert_eq!((ran.code, &ran.json()["awaitingPromotion"]), (code, &7.into()), "{ran}");
    }
}

fn first_stage(events: &Events) -> usize {
    events.iter().position(|sent| matches!(sent.as_ref().unwrap().event, Some(Event::Stage(_)))).unwrap()
}

#[tokio::test]
async fn no_wait_reports_failed_pruning() {
    let mut events = accepted();
    let vm =
        UnlistedVm { vm: "shop/old".to_owned(), detail: "no quorum".to_owned(), ..UnlistedVm::default() };
    events.insert(first_stage(&events), event(Event::Unlisted(Unlisted { vms: vec![vm] })));
    let daemon = Daemon::hanging_after(events);
    let ran = daemon.with_nix(&FakeNix::new(), "deploy --no-wait --prune").await;
    insta::assert_snapshot!(end(&ran, "error:"), @"
    error: could not prune 1 VM
      shop/old: removed from the flake, cannot be pruned: no quorum
    --- exit 8
    ");
}

#[tokio::test]
async fn no_wait_fails_if_stream_ends_early() {
    let mut committed = accepted();
    committed.truncate(first_stage(&committed));
    for events in [evaluated(), committed] {
        assert_eq!(deploy(events, &FakeNix::new(), "--no-wait").await.code, 3);
    }
}

#[tokio::test]
async fn timeout_during_build_reports_no_commit() {
    insta::assert_snapshot!(end(&time_out(evaluated(), "building microvm-web", "", None).await, "error:"), @"
    error: timed out after 1h, before the cluster confirmed that the deployment was committed
    hint: the evaluation or build is cancelled, but a commit that had begun completes; check with `blixard vm list`
    --- exit 8
    ");
    let ran = time_out(evaluated(), "building microvm-web", "--dry-run", None).await;
    assert!(ran.code == 8 && ran.err.contains("nothing was changed"), "{ran}");
}

#[tokio::test]
async fn timeout_after_commit_lists_unhealthy_vms() {
    insta::assert_snapshot!(end(&time_out(accepted(), "hello: healthy", "", None).await, "error:"), @"
    error: timed out after 1h; the deployment was committed, but 1 of 3 VMs is not healthy yet
      shop/web: placing: waits for room:
      no host has 8192 MiB
    hint: the deployment continues in the background; follow it with `blixard vm list --watch`
    --- exit 8
    ");
    let json = time_out(accepted(), "hello: healthy", "--json", None).await.json();
    assert_eq!((json["good"].as_bool(), json["vms"][1]["stage"].as_str()), (Some(false), Some("placing")));
}

#[tokio::test]
async fn timeout_with_healthy_vms_succeeds() {
    let mut events = accepted();
    events.push(stage("shop/web", Stage::Healthy, "b", ""));
    assert_eq!(time_out(events, "web: healthy", "", None).await.code, 0);
}
