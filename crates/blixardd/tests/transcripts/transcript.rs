//! The format of a transcript.
//!
//! ```text
//! # a comment
//! $ COMMAND     runs once in bash, with the functions of `functions.sh`
//! ~ COMMAND     runs until its result is the expected one
//! > MORE        continues the command
//! TEXT          occurs in the output, after the previous TEXT; `…` matches any text within the line
//! ! TEXT        does not occur in the output
//! ? STATUS      the exit status, if it is not 0
//! ```
//! Runs of spaces count as one. A command that begins with `%` controls a fake; see [`Fakes::control`].

use std::fs::{self, File};
use std::process::Stdio;
use std::time::Duration;

use blixard_core::cluster::state::version::StateMachineVersion;
use tokio::time::{Instant, interval, timeout};

use crate::fake_node::{FakeNode, flakes};
use crate::{dns, system_bus};

/// Only a failing step takes this long.
const TIMEOUT: Duration = Duration::from_mins(1);
/// The remaining steps still run after a failure, but they may wait for something that never happens.
const TIMEOUT_AFTER_FAILURE: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
struct Step<'a> {
    line: usize,
    command: String,
    polls: bool,
    present: Vec<&'a str>,
    absent: Vec<&'a str>,
    status: i32,
}

fn parse(text: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    for (line, text) in (1..).zip(text.lines()).filter(|(_, text)| !text.is_empty()) {
        match (text.split_once(' ').unwrap_or((text, "")), steps.last_mut()) {
            (("#", _), _) => {}
            ((mark @ ("$" | "~"), command), _) => {
                steps.push(Step { line, command: command.to_owned(), polls: mark == "~", ..Step::default() });
            }
            (_, None) => panic!("line {line} follows no command"),
            ((">", more), Some(step)) => step.command += &format!("\n{more}"),
            (("!", text), Some(step)) => step.absent.push(text),
            (("?", status), Some(step)) => step.status = status.parse().unwrap(),
            (_, Some(step)) => step.present.push(text),
        }
    }
    steps
}

fn squeeze(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn matches(line: &str, pattern: &str) -> bool {
    let (line, pattern) = (squeeze(line), squeeze(pattern));
    pattern.split('…').try_fold(line.as_str(), |rest, part| Some(rest.split_once(part)?.1)).is_some()
}

impl Step<'_> {
    fn mismatch(&self, status: Option<i32>, output: &str) -> Option<String> {
        if status != Some(self.status) {
            return Some(format!("the exit status is {status:?} instead of {}", self.status));
        }
        let mut lines = output.lines();
        let missing = self.present.iter().find(|text| !lines.any(|line| matches(line, text)));
        let unwanted = self.absent.iter().find(|text| output.lines().any(|line| matches(line, text)));
        missing.map(|text| format!("`{text}` is missing")).or(unwanted.map(|text| format!("`{text}` occurs")))
    }
}

#[derive(Default)]
struct Fakes {
    node: Option<FakeNode>,
}

impl Fakes {
    async fn control(&mut self, command: &str) -> String {
        match command.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["system-bus"] => system_bus::start().await,
            ["name-server"] => dns::start_upstream().await,
            ["query", protocol, from, server, name] => return dns::query(protocol, from, server, name).await,
            ["flake", name, json @ ..] => flakes::write(name, &json.join(" ")),
            ["node"] => self.node = Some(FakeNode::start(None).await),
            ["node", "held", version] => {
                self.node = Some(FakeNode::start(Some(StateMachineVersion(version.parse().unwrap()))).await);
            }
            words => return self.node.as_mut().expect("`% node` comes first").control(words).await,
        }
        String::new()
    }

    /// Returns the exit status, which is `None` after a timeout, and both output streams.
    async fn execute(&mut self, step: &Step<'_>, limit: Duration) -> (Option<i32>, String) {
        if let Some(command) = step.command.strip_prefix("% ") {
            return (Some(0), self.control(command).await);
        }
        // A background process would keep a pipe open.
        let path = format!("/run/output-{}", step.line);
        let output = File::create(&path).unwrap();
        let mut bash = tokio::process::Command::new("bash");
        bash.args(["-eo", "pipefail", "-c", &step.command]).stdin(Stdio::null()).kill_on_drop(true);
        let status = timeout(limit, bash.stdout(output.try_clone().unwrap()).stderr(output).status()).await;
        let output = String::from_utf8_lossy_owned(fs::read(path).unwrap());
        (status.ok().and_then(|status| status.unwrap().code()), output)
    }
}

/// Prints every step with its output, and panics at the end if any did not match.
pub(crate) async fn run(text: &str) {
    let (mut fakes, mut failures) = (Fakes::default(), Vec::new());
    for step in parse(text) {
        let limit = if failures.is_empty() { TIMEOUT } else { TIMEOUT_AFTER_FAILURE };
        let (started, mut polls) = (Instant::now(), interval(POLL_INTERVAL));
        polls.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mismatch, output) = loop {
            polls.tick().await;
            let (status, output) = fakes.execute(&step, limit).await;
            let mismatch = step.mismatch(status, &output);
            if mismatch.is_none() || !step.polls || started.elapsed() > limit {
                break (mismatch, output);
            }
        };
        println!("[{}, {:.1?}] $ {}\n{}", step.line, started.elapsed(), step.command, output.trim_end());
        if let Some(mismatch) = mismatch {
            println!("MISMATCH: {mismatch}");
            failures.push(format!("line {}: {mismatch}", step.line));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn step_checks_status_order_and_absence() {
    let steps = parse("# comment\n$ a\n> b\none … three\nfour\n! five\n? 2\n");
    let [step] = steps.as_slice() else { panic!("expected one step") };
    assert_eq!(step.command, "a\nb");
    assert_eq!(step.mismatch(Some(2), "one  two three\nfour\n"), None);
    for (status, output, problem) in [
        (0, "one two three\nfour", "the exit status is Some(0) instead of 2"),
        (2, "four\none two three", "`four` is missing"),
        (2, "three two one\nfour", "`one … three` is missing"),
        (2, "one two three\nfour five", "`five` occurs"),
    ] {
        assert_eq!(step.mismatch(Some(status), output).unwrap(), problem);
    }
}
