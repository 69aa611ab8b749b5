//! `blixard deploy --no-wait`, `--until-promotion` and `--timeout`.

use std::rc::Rc;
use std::time::Duration;

use blixard_api::v1::deploy_event::{Accepted, Event, Unlisted};
use blixard_api::v1::{DeployedVm, Stage, UnlistedVm};
use tokio::sync::Notify;

use super::daemon::{Daemon, Script};
use super::deploy::{Bell, Events, accepted, deploy, evaluated, event, stage};
use super::nix::FakeNix;
use super::{Run, blixard};
use crate::environment::Environment;
use crate::run::run;
use crate::terminal::Terminal;

/// Deploys with a timeout of one hour, which passes as soon as `word` is printed.
pub(super) async fn time_out(
    events: Events,
    word: &'static str,
    flags: &str,
    terminal: Option<Terminal>,
) -> Run {
    let daemon = Daemon::start(Script { events, hang: true, ..Script::default() });
    let ring = Rc::new(Notify::new());
    let mut err = Bell { text: Vec::new(), word, ring: Rc::clone(&ring) };
    let interrupt = Box::pin(async move {
        ring.notified().await;
        tokio::time::pause();
        tokio::time::advance(Duration::from_hours(1)).await;
        tokio::time::resume();
        std::future::pending::<()>().await;
    });
    let (nix, mut out, socket) = (FakeNix::new(), Vec::new(), daemon.socket());
    let environment = Environment {
        nix: nix.nix(),
        interrupt,
        err_terminal: terminal,
        ..super::environment(&mut out, &mut err)
    };
    let words = ["blixard", "--socket", socket.to_str().unwrap(), "deploy", "--timeout", "1h"];
    let code = run(words.into_iter().chain(flags.split_whitespace()).map(Into::into), environment).await;
    Run { code, out: String::from_utf8(out).unwrap(), err: String::from_utf8(err.text).unwrap() }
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
        let (daemon, nix) =
            (Daemon::start(Script { events, hang: true, ..Script::default() }), FakeNix::new());
        let ran = blixard(&daemon.socket(), &nix.nix(), "deploy --until-promotion --json").await;
        assert_eq!((ran.code, &ran.json()["awaitingPromotion"]), (code, &7.into()), "{ran}");
    }
}

fn first_stage(events: &Events) -> usize {
    events.iter().position(|one| matches!(one.as_ref().unwrap().event, Some(Event::Stage(_)))).unwrap()
}

#[tokio::test]
async fn no_wait_reports_failed_pruning() {
    let mut events = accepted();
    let vm =
        UnlistedVm { vm: "shop/old".to_owned(), detail: "no quorum".to_owned(), ..UnlistedVm::default() };
    events.insert(first_stage(&events), event(Event::Unlisted(Unlisted { vms: vec![vm] })));
    let daemon = Daemon::start(Script { events, hang: true, ..Script::default() });
    let ran = blixard(&daemon.socket(), &FakeNix::new().nix(), "deploy --no-wait --prune").await;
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
