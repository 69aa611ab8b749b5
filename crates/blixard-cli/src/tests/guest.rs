//! The commands that use the guest agent.

use blixard_api::v1::deploy_event::Event;
use blixard_api::v1::guest_input::Input;
use blixard_api::v1::guest_output::Output;
use blixard_api::v1::guest_service_server::GuestService;
use blixard_api::v1::{GuestInput, GuestJournalEntry, GuestOutput, JournalQuery, Stage};
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use tonic::{Request, Response, Status, Streaming};

use super::Run;
use super::daemon::{Daemon, Reply, Script};
use super::deploy::one_failed;
use super::nix::FakeNix;
use crate::environment::Environment;
use crate::terminal::Terminal;

const TITLE: &str = "a\u{1b}]0;title\u{7}b";

/// A guest that echoes its input, and sends these outputs after the end of the input.
#[derive(Clone)]
pub(super) struct Echo(pub(super) Vec<Output>);

#[tonic::async_trait]
impl GuestService for Echo {
    type SessionStream = BoxStream<'static, Result<GuestOutput, Status>>;
    type JournalStream = BoxStream<'static, Result<GuestJournalEntry, Status>>;
    type QueryJournalStream = Self::JournalStream;

    /// One entry for a unit. Otherwise an older agent's entries, whose times are set back once and fall between those of the other replica.
    async fn query_journal(&self, request: Request<JournalQuery>) -> Reply<Self::JournalStream> {
        if let [unit] = request.get_ref().units.as_slice()
            && !unit.contains('*')
        {
            let entry = GuestJournalEntry {
                at_ms: 1000,
                unit: unit.clone(),
                identifier: "nginx".to_owned(),
                text: format!("{TITLE}\nnext"),
                generation: 2,
                priority: Some(6),
            };
            return Ok(Response::new(stream::iter([Ok(entry)]).boxed()));
        }
        let times = if request.get_ref().vm.ends_with('0') { vec![1, 4, 2] } else { vec![3, 5] };
        let entry =
            |at_ms: u64| Ok(GuestJournalEntry { at_ms, text: at_ms.to_string(), ..Default::default() });
        Ok(Response::new(stream::iter(times).map(entry).boxed()))
    }

    async fn session(&self, request: Request<Streaming<GuestInput>>) -> Reply<Self::SessionStream> {
        let echoed = stream::unfold(request.into_inner().skip(1), |mut inputs| async {
            let Input::Data(bytes) = inputs.next().await?.ok()?.input? else { return None };
            Some((Output::Data(bytes), inputs))
        });
        let outputs = echoed.chain(stream::iter(self.0.clone()));
        Ok(Response::new(outputs.map(|output| Ok(GuestOutput { output: Some(output) })).boxed()))
    }
}

async fn run(outputs: Vec<Output>, words: &str, adjust: impl FnOnce(&mut Environment<'_>)) -> Run {
    let daemon = Daemon::start(Script { guest: Some(Echo(outputs)), ..Script::default() });
    daemon.adjusted(words, adjust).await
}

#[tokio::test]
async fn exec_sanitizes_output_to_terminal() {
    let split_character = [b"\xc3", b"\xa9"].map(|byte| Output::Data(Bytes::from_static(byte)));
    let outputs = [split_character, [Output::Stderr(Bytes::from(TITLE)), Output::Exit(0)]].concat();
    let ran = run(outputs, "vm exec web -- cat", |environment| {
        environment.input = Box::new(TITLE.as_bytes());
        let terminal = Some(Terminal::new(|| 80, None, None));
        (environment.out_terminal, environment.err_terminal) = (terminal, terminal);
    });
    assert_eq!(ran.await.to_string(), "abé--- stderr\nab--- exit 0");
}

#[tokio::test]
async fn session_without_exit_is_an_error() {
    let ran = run(Vec::new(), "vm exec web -- true", |_| {}).await;
    assert!(ran.code == 3 && ran.err.contains("lost the connection to the guest"), "{ran}");
}

#[tokio::test]
async fn journal_is_sanitized_in_both_formats() {
    assert_eq!(run(Vec::new(), "vm logs web --unit web", |_| {}).await.out, "nginx: ab\n  next\n");
    assert_eq!(
        run(Vec::new(), "logs web -u web --json", |_| {}).await.json(),
        serde_json::json!({ "atMs": 1000, "unit": "web", "identifier": "nginx", "text": "ab\nnext", "generation": 2, "priority": 6 })
    );
}

fn replicas() -> Daemon {
    let spec = r#"{"labels": {"app": "shop"}, "agent": {}}"#;
    let replica = |vm: &str| blixard_api::v1::Vm {
        vm: vm.to_owned(),
        group: "default/api".to_owned(),
        spec: spec.to_owned(),
        ..Default::default()
    };
    let vms = vec![replica("default/api-0"), replica("default/api-1")];
    Daemon::start(Script { vms, guest: Some(Echo(Vec::new())), ..Script::default() })
}

#[tokio::test]
async fn journals_are_merged_by_time() {
    let ran = replicas().blixard("logs -l app=shop --priority err").await;
    let merged =
        [(0, 1), (1, 3), (0, 4), (0, 2), (1, 5)].map(|(vm, text)| format!("default/api-{vm} | {text}\n"));
    assert_eq!(ran.out, merged.concat());
    assert_eq!(ran.err.matches("have no priority").count(), 2, "{ran}");
}

#[tokio::test]
async fn only_console_on_a_terminal_suggests_the_journal() {
    let (daemon, terminal) = (replicas(), Some(Terminal::new(|| 80, None, None)));
    for (words, terminal, expected) in
        [("logs api-0", terminal, true), ("logs api-0", None, false), ("logs api-0 -j", terminal, false)]
    {
        let ran = daemon.adjusted(words, |environment| environment.out_terminal = terminal).await;
        assert_eq!((ran.code, ran.err.contains("add `--journal`")), (0, expected), "{ran}");
    }
}

#[tokio::test]
async fn failed_deployment_prints_journal_of_failed_unit() {
    let mut events = one_failed();
    for event in events.iter_mut().flatten() {
        if let Some(Event::Stage(reached)) = &mut event.event
            && reached.stage() == Stage::Failed
        {
            reached.detail = "unit nginx.service is failed".to_owned();
        }
    }
    let daemon = Daemon::start(Script { events, guest: Some(Echo(Vec::new())), ..Script::default() });
    let ran = daemon.with_nix(&FakeNix::new(), "deploy -q").await;
    let excerpt = "is failed\n    journal of nginx.service:\n      nginx: ab\n        next\n";
    assert!(ran.code == 8 && ran.err.contains(excerpt), "{ran}");
    let ran = daemon.with_nix(&FakeNix::new(), "deploy -q --json").await;
    assert_eq!(ran.json()["good"], false);
    assert!(serde_json::from_str::<serde_json::Value>(&ran.err).is_ok(), "{ran}");
}
