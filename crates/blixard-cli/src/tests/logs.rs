//! `blixard vm logs` with escape sequences, broken streams, restarts and moves.

use blixard_api::v1::{LogLine, LogLineKind, Vm, VmStatus};
use tonic::Status;

use super::daemon::{Daemon, Script};

fn lines() -> Vec<Result<LogLine, Status>> {
    let line = |at_ms, text: &str| Ok(LogLine { at_ms, text: text.to_owned(), ..LogLine::default() });
    vec![line(1, "[    0.000000] Linux"), line(2, ""), line(3, "\u{1b}[32mhello login: ")]
}

#[tokio::test]
async fn console_follows_last_screen_read_only() {
    let daemon = Daemon::start(Script { log: lines(), ..Script::default() });
    let ran = daemon.blixard("vm console hello").await;
    assert!(ran.out.ends_with("hello login: \n"), "{ran}");
    assert_eq!(ran.err, "console of default/hello (read-only); press Ctrl-C to exit\n");
    assert_eq!(daemon.calls(), "logs default/hello tail Some(24) follow true");
}

#[tokio::test]
async fn lines_before_error_are_printed() {
    let mut log = lines();
    log.push(Err(Status::unavailable("the host has gone away")));
    let daemon = Daemon::start(Script { log, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("vm logs hello -n 1").await, @"
    [    0.000000] Linux

    hello login: 
    --- stderr
    error: the host has gone away
    hint: check the daemon's log: `journalctl -u blixardd`
    --- exit 3
    ");
}

#[tokio::test]
async fn following_ends_when_task_has_no_retries_left() {
    let task = |status| Vm { spec: r#"{"kind":"task"}"#.to_owned(), ..super::vm::vm("default/job", status) };
    let frames = vec![vec![task(VmStatus::Failed)], vec![Vm { finished: true, ..task(VmStatus::Failed) }]];
    let daemon = Daemon::start(Script { frames, hang: true, ..Script::default() });
    assert_eq!(daemon.polling("vm logs -f job").await.code, 0);
    assert_eq!(daemon.calls().matches("get default/job").count(), 2);
}

fn line_of(node: &str, run_id: &str, at_s: u64, text: &str) -> LogLine {
    let (node, run_id) = (node.to_owned(), run_id.to_owned());
    LogLine { at_ms: at_s * 1000, text: text.to_owned(), node, run_id, ..LogLine::default() }
}

fn daemon_with(lines: Vec<LogLine>) -> Daemon {
    Daemon::start(Script { log: lines.into_iter().map(Ok).collect(), ..Script::default() })
}

/// A VM that restarted on `a` and then moved to `b`.
fn restarted_and_moved() -> Daemon {
    daemon_with(vec![
        LogLine { kind: LogLineKind::Warning.into(), ..line_of("", "", 0, "cannot read c") },
        line_of("a", "r1", 1, "one"),
        line_of("a", "", 2, "virtiofsd"),
        line_of("a", "r1", 3, "two"),
        line_of("a", "r2", 4, "three"),
        line_of("b", "r3", 5, "four"),
    ])
}

#[tokio::test]
async fn restarts_and_moves_are_marked() {
    insta::assert_snapshot!(restarted_and_moved().blixard("vm logs web").await, @"
    one
    virtiofsd
    two
    -- restarted at 1970-01-01T00:00:04Z --
    three
    -- moved from a to b at 1970-01-01T00:00:05Z --
    four
    --- stderr
    warning: cannot read c
    --- exit 0
    ");
}

#[tokio::test]
async fn json_has_keys_instead_of_markers() {
    insta::assert_snapshot!(restarted_and_moved().blixard("vm logs web -o json").await, @r#"
    {"atMs":1000,"text":"one","node":"a","runId":"r1"}
    {"atMs":2000,"text":"virtiofsd","node":"a","runId":null}
    {"atMs":3000,"text":"two","node":"a","runId":"r1"}
    {"atMs":4000,"text":"three","node":"a","runId":"r2"}
    {"atMs":5000,"text":"four","node":"b","runId":"r3"}
    --- stderr
    warning: cannot read c
    --- exit 0
    "#);
}

#[tokio::test]
async fn since_hides_markers_but_not_warnings() {
    let ran = restarted_and_moved().blixard("vm logs web --since 1970-01-01T00:00:05Z").await;
    assert_eq!((ran.out.as_str(), ran.err.as_str()), ("four\n", "warning: cannot read c\n"));
}

#[tokio::test]
async fn followed_move_is_marked_once() {
    let notice = LogLine { kind: LogLineKind::Notice.into(), ..line_of("b", "", 2, "-- web moved to b --") };
    let daemon = daemon_with(vec![line_of("a", "r1", 1, "one"), notice, line_of("b", "r2", 3, "two")]);
    assert_eq!(daemon.blixard("vm logs web").await.out, "one\n-- web moved to b --\ntwo\n");
}

#[tokio::test]
async fn only_raw_and_json_output_keep_escape_sequences() {
    let daemon = daemon_with(vec![line_of("", "", 0, "\u{1b}c\u{1b}[2J\u{1b}[32mSeaBIOS")]);
    for (flag, expected) in [
        ("", "SeaBIOS"),
        ("--raw", "\u{1b}c\u{1b}[2J\u{1b}[32mSeaBIOS"),
        ("--json", r#"{"atMs":0,"text":"\u001bc\u001b[2J\u001b[32mSeaBIOS","node":null,"runId":null}"#),
    ] {
        assert_eq!(daemon.blixard(&format!("logs hello {flag}")).await.out, format!("{expected}\n"));
    }
}
