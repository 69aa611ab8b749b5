//! Conventions of all commands: aliases, colour, JSON errors, and `--watch`.

use std::io::{self, Write};
use std::time::Duration;

use blixard_api::v1::VmStatus;

use super::daemon::{Daemon, Script};
use super::vm::{shop, vm};
use super::{Run, blixard_with, environment};
use crate::environment::Environment;
use crate::run::run;
use crate::terminal::Terminal;

#[tokio::test]
async fn aliases_give_same_output() {
    let daemon = Daemon::start(shop());
    for (alias, command) in [
        ("ps", "vm list"),
        ("ls", "vm list"),
        ("vm ls --json", "vm list -o json"),
        ("vm status hello", "vm show hello"),
        ("vm info hello", "vm show hello"),
        ("volume ls", "volume list"),
    ] {
        assert_eq!(daemon.blixard(alias).await.to_string(), daemon.blixard(command).await.to_string());
    }
}

#[tokio::test]
async fn quiet_prints_names_and_no_progress() {
    let daemon = Daemon::start(shop());
    assert_eq!(daemon.blixard("ps -q --status healthy").await.out, "default/hello\n");
    assert_eq!(daemon.blixard("vm start hello -q").await.err, "");
}

#[tokio::test]
async fn errors_are_json_on_standard_error() {
    let daemon = Daemon::start(shop());
    insta::assert_snapshot!(daemon.blixard("vm show web -o json").await, @r#"
    --- stderr
    {"error":{"causes":[],"exitCode":5,"hints":["list the VMs with `blixard vm list`","did you mean shop/web?"],"kind":"not-found","message":"VM default/web not found","position":null}}
    --- exit 5
    "#);
    insta::assert_snapshot!(daemon.blixard("vm show --json").await, @r#"
    --- stderr
    {"error":{"causes":[],"exitCode":2,"hints":["run the command with `--help`"],"kind":"usage","message":"the following required arguments were not provided:\n  <VM>","position":null}}
    --- exit 2
    "#);
}

#[tokio::test]
async fn only_typos_get_suggestions() {
    let daemon = Daemon::start(shop());
    for words in ["gc --force", "rm", "vm exec", "vm shell", "vm show hello --all"] {
        let ran = daemon.blixard(words).await;
        assert!(ran.code == 2 && !ran.err.contains("tip"), "{ran}");
    }
    assert!(daemon.blixard("gc --dryrun").await.err.contains("'--dry-run'"));
}

#[tokio::test]
async fn usage_error_quotes_short_excerpt() {
    let ran = Daemon::start(shop()).blixard(&format!("vm show {}", "X".repeat(100_000))).await;
    assert!(ran.code == 2 && ran.err.len() < 600, "{ran}");
}

async fn on_terminal(words: &str, no_color: &str) -> Run {
    let terminal = Some(Terminal::new(|| 80, Some("xterm".as_ref()), Some(no_color.as_ref())));
    let daemon = Daemon::start(Script { nodes: super::node::nodes(), ..shop() });
    blixard_with(&daemon.socket(), words, |environment| {
        (environment.out_terminal, environment.err_terminal) = (terminal, terminal);
    })
    .await
}

#[tokio::test]
async fn terminal_is_coloured_unless_no_color_is_set() {
    assert!(on_terminal("ps", "").await.out.contains("\u{1b}[32mhealthy\u{1b}[0m"));
    for words in ["ps", "vm show hello", "vm show nope", "--help", "nope"] {
        assert!(on_terminal(words, "").await.to_string().contains('\u{1b}'), "{words}");
        assert!(!on_terminal(words, "1").await.to_string().contains('\u{1b}'), "{words}");
    }
}

#[tokio::test]
async fn tables_and_help_fit_terminal() {
    for words in ["ps", "node list", "--help", "deploy --help", "vm delete -h"] {
        let ran = on_terminal(words, "1").await;
        assert!(ran.out.lines().all(|line| line.chars().count() <= 80), "{ran}");
    }
}

#[tokio::test]
async fn version_works_without_daemon() {
    let ran = blixard_with("/nonexistent/socket".as_ref(), "version --json", |_| {}).await;
    assert_eq!(ran.json(), serde_json::json!({ "client": env!("CARGO_PKG_VERSION"), "daemon": null }));
    let mut script = Script::default();
    script.status.version = "9.9.9".to_owned();
    assert!(Daemon::start(script).blixard("version").await.out.ends_with("\nblixardd 9.9.9\n"));
}

/// A pipe that its reader closes after reading "gone".
struct UntilGone(Vec<u8>);

impl Write for UntilGone {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        let is_closed = String::from_utf8_lossy(&self.0).contains("gone");
        if is_closed { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }
}

#[tokio::test]
async fn watch_prints_only_changed_vms() {
    let frame = |status| vec![vm("shop/db", VmStatus::Starting), vm("shop/web", status)];
    let last = vec![vm("shop/db", VmStatus::Starting)];
    let frames = vec![frame(VmStatus::Starting), frame(VmStatus::Starting), frame(VmStatus::Healthy), last];
    let daemon = Daemon::start(Script { frames, ..Script::default() });
    let (mut out, mut err, socket) = (UntilGone(Vec::new()), Vec::new(), daemon.socket());
    let environment = Environment { poll_interval: Duration::ZERO, ..environment(&mut out, &mut err) };
    let words = ["blixard", "--socket", socket.to_str().unwrap(), "vm", "list", "--watch"];
    assert_eq!(run(words.map(Into::into), environment).await, 0);
    insta::assert_snapshot!(String::from_utf8(out.0).unwrap(), @"
    NAME       STATUS     NODE   GENERATION   VCPUS   MEMORY    REASON
    shop/db    starting   a      2            1       256 MiB
    shop/web   starting   a      2            1       256 MiB
    shop/web   healthy    a      2            1       256 MiB
    shop/web   gone       a      2            1       256 MiB
    ");
}
