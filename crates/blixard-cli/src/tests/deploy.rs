//! `blixard deploy`.

use blixard_api::v1::deploy_event::{
    Accepted, BuildLog, BuildStarted, Building, Evaluating, Event, Finished, Message, Planned, StageReached,
    Unlisted,
};
use blixard_api::v1::{DeployEvent, DeployedVm, Fate, PlannedVm, Stage, UnlistedVm, VmChange};
use tonic::Status;

use super::daemon::Daemon;
use super::nix::FakeNix;
use super::{Recorder, Run, environment};
use crate::environment::Environment;
use crate::run::run;
use crate::terminal::Terminal;

const STORE: &str = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm";

pub(super) type Events = Vec<Result<DeployEvent, Status>>;

#[expect(clippy::unnecessary_wraps, reason = "a stream has results")]
pub(super) fn event(event: Event) -> Result<DeployEvent, Status> {
    Ok(DeployEvent { event: Some(event) })
}

pub(super) fn finished(good: bool) -> Result<DeployEvent, Status> {
    event(Event::Finished(Finished { good }))
}

fn building(done: u64, expected: u64) -> Result<DeployEvent, Status> {
    event(Event::Building(Building { done, expected }))
}

pub(super) fn stage(vm: &str, stage: Stage, node: &str, detail: &str) -> Result<DeployEvent, Status> {
    let (vm, node, detail) = (vm.to_owned(), node.to_owned(), detail.to_owned());
    event(Event::Stage(StageReached { vm, stage: stage.into(), node, detail, ..Default::default() }))
}

pub(super) fn evaluated() -> Events {
    let log = BuildLog { drv: "microvm-run".to_owned(), line: "\u{1b}[31mpatching\u{1b}[0m".to_owned() };
    let warning = Message { text: "evaluation warning: `x` is old\nuse `y`".to_owned() };
    vec![
        event(Event::Evaluating(Evaluating {})),
        event(Event::Message(warning)),
        building(0, 3),
        building(0, 3),
        event(Event::BuildLog(log)),
        event(Event::BuildStarted(BuildStarted { drv: format!("{STORE}-microvm-hello.drv") })),
        event(Event::BuildStarted(BuildStarted { drv: format!("{STORE}-microvm-web.drv") })),
        building(1, 3),
        building(3, 3),
    ]
}

pub(super) fn accepted() -> Events {
    let vm = |vm: &str, generation, change: VmChange| DeployedVm {
        vm: vm.to_owned(),
        generation,
        change: change.into(),
    };
    let vms = vec![
        vm("default/hello", 1, VmChange::Added),
        vm("shop/web", 7, VmChange::Changed),
        vm("shop/idle", 2, VmChange::Unchanged),
    ];
    let accepted = Accepted { deployment_id: "0f".repeat(16), vms, number: 0 };
    let mut events = evaluated();
    events.extend([
        event(Event::Accepted(accepted)),
        stage("default/hello", Stage::Placing, "", ""),
        stage("shop/web", Stage::Placing, "", "waits for room:\nno host has 8192 MiB"),
        stage("shop/idle", Stage::Stopped, "", ""),
        stage("default/hello", Stage::Starting, "a", ""),
        stage("default/hello", Stage::Checking, "a", ""),
        stage("default/hello", Stage::Healthy, "a", ""),
    ]);
    events
}

pub(super) fn all_well() -> Events {
    [accepted(), vec![stage("shop/web", Stage::Healthy, "b", ""), finished(true)]].concat()
}

pub(super) fn one_failed() -> Events {
    [accepted(), vec![stage("shop/web", Stage::Failed, "", "no host has 8192 MiB"), finished(false)]].concat()
}

pub(super) async fn deploy(events: Events, nix: &FakeNix, words: &str) -> Run {
    Daemon::sending(events).with_nix(nix, &format!("deploy {words}")).await
}

#[tokio::test]
async fn reasons_for_evaluations_are_printed_on_request_as_plain_text() {
    use blixard_api::v1::deploy_event::{CacheMiss, Evaluated};
    let miss =
        CacheMiss { attribute: "microvms.web".to_owned(), reason: "a\n\u{1b}[2J.nix changed".to_owned() };
    let mut events = all_well();
    events.insert(1, event(Event::Evaluated(Evaluated { reused: 9, misses: vec![miss] })));
    let brief = deploy(events.clone(), &FakeNix::new(), "").await.err;
    assert!(brief.contains("\nevaluated 1 VM, reused 9\nevaluation warning"), "{brief}");
    let explained = deploy(events, &FakeNix::new(), "--explain-eval").await.err;
    let reason = explained.lines().find(|line| line.starts_with("  microvms.web: a")).unwrap();
    assert!(reason.ends_with(".nix changed") && !reason.contains('\u{1b}'), "{explained}");
}

#[tokio::test]
async fn deploy_prints_one_line_per_change() {
    insta::assert_snapshot!(deploy(all_well(), &FakeNix::new(), "").await, @"
    --- stderr
    locking .
    evaluating /nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source
    evaluation warning: `x` is old
    use `y`
    building microvm-hello
    building microvm-web
    VM default/hello: generation 1 (added)
    VM shop/web: generation 7 (changed)
    VM shop/idle: unchanged (generation 2)
    default/hello: placing
    shop/web: placing: waits for room:
      no host has 8192 MiB
    shop/idle: stopped
    default/hello: starting on a
    default/hello: running on a, checking health
    default/hello: healthy on a
    shop/web: healthy on b
    deployed 3 VMs
    took …
    --- exit 0
    ");
}

#[tokio::test]
async fn build_logs_are_printed_on_request() {
    let ran = deploy(all_well(), &FakeNix::new(), "-L").await;
    assert!(ran.err.contains("microvm-run> patching\nbuilding microvm-hello\n"), "{ran}");
}

/// Runs a deployment that does not end. Once `word` is printed, `then` runs, and its end is a Ctrl-C.
pub(super) async fn deploy_until(
    events: Events,
    word: &'static str,
    flags: &str,
    err_terminal: Option<Terminal>,
    then: impl Future<Output = ()> + 'static,
) -> Run {
    let daemon = Daemon::hanging_after(events);
    let (sender, mut printed) = tokio::sync::watch::channel(String::new());
    let interrupt = Box::pin(async move {
        printed.wait_for(|text| text.contains(word)).await.unwrap();
        then.await;
    });
    let nix = FakeNix::new();
    let mut out = Vec::new();
    let mut err = Recorder(sender.clone());
    let environment =
        Environment { nix: nix.nix(), interrupt, err_terminal, ..environment(&mut out, &mut err) };
    let socket = daemon.socket();
    let words = ["blixard", "--socket", socket.to_str().unwrap(), "deploy"];
    let code = run(words.into_iter().chain(flags.split_whitespace()).map(Into::into), environment).await;
    Run { code, out: String::from_utf8(out).unwrap(), err: sender.borrow().clone() }
}

/// Deploys, interrupts when `word` is printed, and returns the error.
async fn interrupted(events: Events, word: &'static str) -> String {
    let ran = deploy_until(events, word, "", None, async {}).await;
    format!("{}--- exit {}", ran.err.split_once("error: ").unwrap().1, ran.code)
}

#[tokio::test]
async fn interruption_reports_whether_deployment_continues() {
    insta::assert_snapshot!(interrupted(evaluated(), "building microvm-web").await, @"
    interrupted
    hint: the cluster had not confirmed the deployment yet; check with `blixard vm list`
    --- exit 130
    ");
    insta::assert_snapshot!(interrupted(accepted(), "default/hello: healthy").await, @"
    interrupted
    hint: the deployment continues in the background; check it with `blixard vm list`
    --- exit 130
    ");
}

#[tokio::test]
async fn lost_daemon_hint_depends_on_acceptance() {
    let mut events = accepted();
    events.push(Err(Status::unavailable("this server has stopped")));
    let ran = deploy(events, &FakeNix::new(), "").await;
    let (_, end) = ran.err.split_once("healthy on a\n").unwrap();
    insta::assert_snapshot!(format!("{end}--- exit {}", ran.code), @"
    error: this server has stopped
    hint: check the daemon's log: `journalctl -u blixardd`
    hint: the deployment continues in the background; check it with `blixard vm list`
    --- exit 3
    ");
    let ran = deploy(evaluated(), &FakeNix::new(), "").await;
    assert_eq!(ran.err.matches("trying again when it is back").count(), 2);
    let end = ran.err.lines().next_back().unwrap();
    insta::assert_snapshot!(format!("{end}\n--- exit {}", ran.code), @"
    error: lost the connection to the daemon before the deployment finished
    --- exit 3
    ");
}

#[tokio::test]
async fn vm_without_host_is_pending_but_fails_in_json() {
    let mut events = accepted();
    events.push(stage("shop/web", Stage::Placing, "", "no eligible node"));
    events.push(stage("shop/web", Stage::Failed, "", "no eligible node"));
    events.push(finished(false));
    let ran = deploy(events.clone(), &FakeNix::new(), "-q").await;
    insta::assert_snapshot!(ran, @"
    --- stderr
    error: 1 of 3 VMs is not healthy
      shop/web: pending: no eligible node
    hint: a pending VM starts as soon as a node is eligible; see `blixard vm explain VM`
    --- exit 8
    ");
    assert_eq!(deploy(events, &FakeNix::new(), "--json").await.json()["vms"][1]["stage"], "failed");
}

#[tokio::test]
async fn dry_run_prints_a_reason_on_one_line() {
    let vms = vec![PlannedVm {
        vm: "shop/huge".to_owned(),
        change: VmChange::Added.into(),
        generation: 1,
        fate: Fate::Waits.into(),
        detail: "no eligible node:\na: is full".to_owned(),
        ..PlannedVm::default()
    }];
    let planned = event(Event::Planned(Planned { vms, id: String::new() }));
    let events = vec![planned, finished(true)];
    let ran = deploy(events, &FakeNix::new(), "--dry-run").await;
    assert_eq!(ran.out, "shop/huge: added, generation 1, waits: no eligible node: a: is full\n");
}

#[tokio::test]
async fn vm_that_is_not_pruned_is_a_failure_unless_it_is_kept() {
    let failure = "error: could not prune 1 VM\n  default/old: removed from the flake, cannot be pruned: its host may write\n";
    for (kept, detail, code, expected) in [
        (false, "its host\nmay write", 8, failure),
        (true, "still a configuration", 0, "VM default/old: not pruned: still a configuration\n"),
    ] {
        let detail = detail.to_owned();
        let vm = UnlistedVm { vm: "default/old".to_owned(), detail, kept, ..UnlistedVm::default() };
        let events = vec![
            event(Event::Accepted(Accepted::default())),
            event(Event::Unlisted(Unlisted { vms: vec![vm] })),
            finished(true),
        ];
        let ran = deploy(events, &FakeNix::new(), "--prune").await;
        assert!(ran.code == code && ran.err.contains(expected), "{ran}");
    }
}
