use std::assert_matches;
use std::path::Path;

use blixard_core::ports::nix::NixCommandError;

use super::{LINE_MAX, LineSplitter, NixCommand};

fn shell(script: &str) -> NixCommand {
    NixCommand::new(Path::new("/bin/sh"), "-c").args(["-c", script])
}

fn text(line: &[u8]) -> String {
    String::from_utf8_lossy(line).into_owned()
}

fn split(chunks: &[&[u8]]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut splitter = LineSplitter::default();
    for chunk in chunks {
        splitter.push(chunk, &mut |line| lines.push(text(line)));
    }
    splitter.finish(&mut |line| lines.push(text(line)));
    lines
}

#[test]
fn lines_are_split_across_chunks() {
    assert_eq!(split(&[b"a\nb", b"c\n", b"\nd"]), ["a", "bc", "", "d"]);
    assert_eq!(split(&[b"a\n"]), ["a"]);
    assert_eq!(split(&[b""]), [""; 0]);
}

#[test]
fn long_line_is_truncated_and_next_is_intact() {
    let long = vec![b'x'; LINE_MAX];
    assert_eq!(split(&[&long, b"tail\n", b"next\n"]), ["x".repeat(LINE_MAX), "next".to_owned()]);
    assert_eq!(split(&[&long, b"\n"]), ["x".repeat(LINE_MAX)]);
}

#[tokio::test]
async fn output_lines_and_status_are_reported() {
    let mut lines = Vec::new();
    let finished = shell("echo out; echo one >&2; echo two >&2; exit 3")
        .run(|line| lines.push(text(line)))
        .await
        .unwrap();
    assert_eq!(finished.stdout, b"out\n");
    assert_eq!(finished.status.code(), Some(3));
    assert_eq!(lines, ["one", "two"]);
}

#[tokio::test]
async fn endless_output_stops_process() {
    let command = NixCommand { stdout_max: 100_000, ..shell("exec yes") };
    let error = command.run(|_| ()).await.unwrap_err();
    assert_eq!(error.to_string(), "sh -c printed something unexpected: more than 100000 bytes");
}

#[tokio::test]
async fn start_error_names_missing_program() {
    let error = NixCommand::new(Path::new("/nowhere/nix"), "eval").run(|_| ()).await.unwrap_err();
    assert_matches!(&error, NixCommandError::Start { program, .. } if program == "/nowhere/nix");
}

#[tokio::test]
async fn stdin_is_closed() {
    let finished = shell("cat; echo done").run(|_| ()).await.unwrap();
    assert_eq!(finished.stdout, b"done\n");
}

#[tokio::test]
async fn dropping_future_kills_process() {
    let (sender, first_line) = tokio::sync::oneshot::channel();
    let mut sender = Some(sender);
    let command = shell("echo $$ >&2; exec tail -f /dev/null");
    let running = command.run(|line| {
        if let Some(sender) = sender.take() {
            sender.send(text(line)).unwrap();
        }
    });
    let pid = tokio::select! {
        ended = running => panic!("{ended:?}"),
        pid = first_line => pid.unwrap(),
    };
    let status = format!("/proc/{pid}/status");
    // SIGKILL has been sent. Wait until the process has exited.
    while std::fs::read_to_string(&status).is_ok_and(|status| !status.contains("State:\tZ")) {
        tokio::task::yield_now().await;
    }
}
