//! `blixard deploy`.

use std::io::{self, Write};
use std::rc::Rc;

use blixard_api::hint::with_hint;
use blixard_api::reason::{Reason, with_reason};
use blixard_api::v1::deploy_event::{
    Accepted, Addresses, BuildLog, BuildStarted, Building, Evaluating, Event, Finished, Message, Planned,
    StageReached,
};
use blixard_api::v1::{
    DeployEvent, DeployedVm, Fate, PlannedVm, PortProtocol, Stage, VmAddress, VmChange, VmPort,
};
use tokio::sync::Notify;
use tonic::Status;

use super::daemon::{Daemon, Script};
use super::nix::FakeNix;
use super::{Run, blixard};
use crate::environment::Environment;
use crate::run::run;

const STORE: &str = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm";

pub(super) type Events = Vec<Result<DeployEvent, Status>>;

#[expect(clippy::unnecessary_wraps, reason = "a stream has results")]
pub(super) fn event(event: Event) -> Result<DeployEvent, Status> {
    Ok(DeployEvent { event: Some(event) })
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
    let mut events = accepted();
    events.push(stage("shop/web", Stage::Healthy, "b", ""));
    events.push(event(Event::Finished(Finished { good: true })));
    events
}

pub(super) fn one_failed() -> Events {
    let mut events = accepted();
    events.push(stage("shop/web", Stage::Failed, "", "no host has 8192 MiB"));
    events.push(event(Event::Finished(Finished { good: false })));
    events
}

fn ending_with(mut events: Events, last: Status) -> Events {
    events.push(Err(last));
    events
}

pub(super) async fn deploy(events: Events, nix: &FakeNix, words: &str) -> Run {
    let daemon = Daemon::start(Script { events, ..Script::default() });
    blixard(&daemon.socket(), &nix.nix(), &format!("deploy {words}")).await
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
async fn deploy_ends_with_addresses_and_published_ports() {
    let port = |name: &str, port, publish| VmPort {
        name: name.to_owned(),
        port,
        publish,
        protocol: PortProtocol::Tcp.into(),
        ..Default::default()
    };
    let at = |vm: &str, address: &str, dns_name: &str, ports| VmAddress {
        vm: vm.to_owned(),
        address: address.to_owned(),
        dns_name: dns_name.to_owned(),
        ports,
    };
    let ports = vec![port("http", 80, Some(8080)), port("metrics", 9100, None)];
    let vms = vec![
        at("default/hello", "10.213.0.2", "hello.default.internal", Vec::new()),
        at("shop/web", "10.213.0.3", "web.shop.internal", ports),
    ];
    let mut events = all_well();
    events.insert(events.len() - 1, event(Event::Addresses(Addresses { vms })));
    let text = deploy(events.clone(), &FakeNix::new(), "").await.to_string();
    let end = "default/hello: hello.default.internal (10.213.0.2)\n\
               shop/web: web.shop.internal (10.213.0.3), published on every host: 8080->80\ntook …\n--- exit 0";
    assert!(text.trim_end().ends_with(end), "{text}");
    let json = deploy(events, &FakeNix::new(), "--json").await.json();
    let web = &json["vms"][1];
    assert_eq!(web["address"], "10.213.0.3");
    assert_eq!(web["dnsName"], "web.shop.internal");
    assert_eq!(web["ports"][0]["publish"], 8080);
}

fn planned() -> Events {
    let vm = |vm: &str, change: VmChange, before, generation, fate: Fate| PlannedVm {
        vm: vm.to_owned(),
        change: change.into(),
        generation_before: before,
        generation,
        fate: fate.into(),
        ..PlannedVm::default()
    };
    let on = |node: &str, vm: PlannedVm| PlannedVm { node: node.to_owned(), ..vm };
    let vms = vec![
        on("a", PlannedVm { builds: true, ..vm("default/new", VmChange::Added, None, 1, Fate::Placed) }),
        on("a", vm("shop/web", VmChange::Changed, Some(7), 8, Fate::Restarts)),
        on("b", vm("shop/same", VmChange::Unchanged, Some(2), 2, Fate::Stays)),
        vm("shop/idle", VmChange::Changed, Some(2), 3, Fate::Stopped),
        PlannedVm {
            detail: "no eligible node:\na: needs 8192 MiB of memory, 100 free".to_owned(),
            ..vm("shop/huge", VmChange::Added, None, 1, Fate::Waits)
        },
    ];
    vec![
        event(Event::Planned(Planned { vms, id: String::new() })),
        event(Event::Finished(Finished { good: true })),
    ]
}

#[tokio::test]
async fn dry_run_prints_plan_for_each_vm() {
    insta::assert_snapshot!(deploy(planned(), &FakeNix::new(), "--dry-run").await, @"
    default/new: added, generation 1, to be built, starts on a
    shop/web: changed, generation 7 -> 8, restarts on a
    shop/same: unchanged, generation 2, stays on b
    shop/idle: changed, generation 2 -> 3, stopped
    shop/huge: added, generation 1, waits: no eligible node: a: needs 8192 MiB of memory, 100 free
    --- stderr
    locking .
    --- exit 0
    ");
}

#[tokio::test]
async fn build_logs_are_printed_on_request() {
    let ran = deploy(all_well(), &FakeNix::new(), "-L").await;
    assert!(ran.err.contains("microvm-run> patching\nbuilding microvm-hello\n"), "{ran}");
}

#[tokio::test]
async fn deploy_result_is_available_as_json() {
    insta::assert_snapshot!(deploy(all_well(), &FakeNix::new(), "-o json").await.out, @r#"
    {
      "deployment": "0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f",
      "good": true,
      "vms": [
        {
          "vm": "default/hello",
          "generation": 1,
          "change": "added",
          "stage": "healthy",
          "node": "a",
          "detail": null,
          "address": null,
          "dnsName": null,
          "ports": []
        },
        {
          "vm": "shop/web",
          "generation": 7,
          "change": "changed",
          "stage": "healthy",
          "node": "b",
          "detail": null,
          "address": null,
          "dnsName": null,
          "ports": []
        },
        {
          "vm": "shop/idle",
          "generation": 2,
          "change": "unchanged",
          "stage": "stopped",
          "node": null,
          "detail": null,
          "address": null,
          "dnsName": null,
          "ports": []
        }
      ],
      "unlisted": []
    }
    "#);
    let ran = deploy(one_failed(), &FakeNix::new(), "-o json").await;
    assert_eq!(ran.code, 8, "{ran}");
    insta::assert_snapshot!(ran.out, @r#"
    {
      "deployment": "0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f",
      "good": false,
      "vms": [
        {
          "vm": "default/hello",
          "generation": 1,
          "change": "added",
          "stage": "healthy",
          "node": "a",
          "detail": null,
          "address": null,
          "dnsName": null,
          "ports": []
        },
        {
          "vm": "shop/web",
          "generation": 7,
          "change": "changed",
          "stage": "failed",
          "node": null,
          "detail": "no host has 8192 MiB",
          "address": null,
          "dnsName": null,
          "ports": []
        },
        {
          "vm": "shop/idle",
          "generation": 2,
          "change": "unchanged",
          "stage": "stopped",
          "node": null,
          "detail": null,
          "address": null,
          "dnsName": null,
          "ports": []
        }
      ],
      "unlisted": []
    }
    "#);
}

#[tokio::test]
async fn failed_vm_is_listed_with_reason() {
    let ran = deploy(one_failed(), &FakeNix::new(), "").await;
    let (_, end) = ran.err.split_once("shop/web: failed").unwrap();
    insta::assert_snapshot!(format!("shop/web: failed{end}--- exit {}", ran.code), @"
    shop/web: failed: no host has 8192 MiB
    error: 1 of 3 VMs is not healthy
      shop/web: failed: no host has 8192 MiB
    hint: run `blixard vm show VM` and `blixard vm logs VM` for details
    --- exit 8
    ");
}

/// Captures standard error, and notifies when `word` has been written.
pub(super) struct Bell {
    pub(super) text: Vec<u8>,
    pub(super) word: &'static str,
    pub(super) ring: Rc<Notify>,
}

impl Write for Bell {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.text.extend_from_slice(bytes);
        if String::from_utf8_lossy(&self.text).contains(self.word) {
            self.ring.notify_one();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Deploys, interrupts when `word` is printed, and returns the error.
async fn interrupted(events: Events, word: &'static str) -> String {
    let daemon = Daemon::start(Script { events, hang: true, ..Script::default() });
    let ring = Rc::new(Notify::new());
    let mut err = Bell { text: Vec::new(), word, ring: Rc::clone(&ring) };
    let interrupt = Box::pin(async move { ring.notified().await });
    let (nix, mut out) = (FakeNix::new(), Vec::new());
    let environment = Environment { nix: nix.nix(), interrupt, ..super::environment(&mut out, &mut err) };
    let socket = daemon.socket();
    let words = ["blixard", "--socket", socket.to_str().unwrap(), "deploy"];
    let code = run(words.map(Into::into), environment).await;
    let text = String::from_utf8(err.text).unwrap();
    let (_, end) = text.split_once("error: ").unwrap();
    format!("{end}--- exit {code}")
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
async fn evaluation_and_build_failures_exit_with_7() {
    let status = Status::invalid_argument("evaluation failed: undefined variable `lib`");
    let events = ending_with(vec![event(Event::Evaluating(Evaluating {}))], status);
    insta::assert_snapshot!(deploy(events, &FakeNix::new(), ".").await, @"
    --- stderr
    locking .
    evaluating /nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source
    error: evaluation failed: undefined variable `lib`
    --- exit 7
    ");
    let status = with_hint(Status::aborted("building /nix/store/x.drv failed\n  > no space"), "`nix log`");
    assert_eq!(deploy(ending_with(evaluated(), status), &FakeNix::new(), ".").await.code, 7);
}

#[tokio::test]
async fn rejected_deployment_exits_with_6() {
    let status = Status::failed_precondition("vm shop/web is defined by github:owner/shop");
    let status = with_hint(status, "`--take-over` takes it over");
    insta::assert_snapshot!(deploy(ending_with(evaluated(), status), &FakeNix::new(), ".").await, @"
    --- stderr
    locking .
    evaluating /nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source
    evaluation warning: `x` is old
    use `y`
    building microvm-hello
    building microvm-web
    error: vm shop/web is defined by github:owner/shop
    hint: `--take-over` takes it over
    --- exit 6
    ");
}

#[tokio::test]
async fn lost_daemon_hint_depends_on_acceptance() {
    let events = ending_with(accepted(), Status::unavailable("this server has stopped"));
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
    events.push(event(Event::Finished(Finished { good: false })));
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
async fn pruning_empty_flake_hints_at_vm_delete() {
    let events =
        vec![Err(with_reason(Status::invalid_argument("the flake's `microvms` is empty"), Reason::NoVms))];
    insta::assert_snapshot!(deploy(events, &FakeNix::new(), "--prune -q").await, @"
    --- stderr
    error: the flake's `microvms` is empty
    hint: `--prune` never deletes all VMs of a flake; delete the last ones with `blixard vm delete`
    --- exit 7
    ");
}
