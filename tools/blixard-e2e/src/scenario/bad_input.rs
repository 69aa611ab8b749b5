//! User errors. Each must produce one error, a hint and the right exit code, and must change nothing.
//!
//! The cases are tables in the submodules. All of them run before the scenario fails, so one run reports every problem.

mod baseline;
mod flakes;
mod kinds;
mod surroundings;

use anyhow::ensure;

use super::Context;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::process::Output;

pub(super) use baseline::Baseline;

/// The expected response to a user error.
pub(super) struct Expected<'a> {
    pub(in crate::scenario) code: i32,
    /// Substrings of standard error.
    pub(in crate::scenario) mentions: &'a [&'a str],
    /// A substring of a hint. Empty if no hint is required.
    pub(in crate::scenario) hint: &'a str,
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    fixture::deploy(host, Fixture::Sleepers(1))?;
    let mut before = Baseline::of(host)?;

    let mut wrong = Vec::new();
    let mut case = |name: &str, checked: anyhow::Result<()>| {
        if let Err(error) = checked {
            wrong.push(format!("{name}: {error:#}"));
        }
        if let Err(error) = before.is_kept(host) {
            wrong.push(format!("{name} changed the host: {error:#}"));
            // Take a new baseline, so that the next case does not fail too.
            match Baseline::of(host) {
                Ok(now) => before = now,
                Err(error) => wrong.push(format!("after {name}: {error:#}")),
            }
        }
    };
    flakes::each(host, &mut case);
    kinds::each(host, &mut case);
    surroundings::each(host, &mut case);
    ensure!(wrong.is_empty(), "failed cases: {}\n{}", wrong.len(), wrong.join("\n\n"));
    Ok(())
}

/// Checks that a command failed as expected, with exactly one error.
pub(super) fn check(output: &Output, expected: &Expected<'_>) -> anyhow::Result<()> {
    let wrong = |what: String| output.unexpected(&what);
    let code = output.status.code();
    ensure!(code == Some(expected.code), wrong(format!("should have exited with {}", expected.code)));
    let stderr = &output.stderr;
    let errors = stderr.lines().filter(|line| line.starts_with("error")).count();
    ensure!(errors == 1, wrong(format!("printed {errors} error lines instead of one")));
    for words in expected.mentions {
        ensure!(stderr.contains(words), wrong(format!("did not print {words:?}")));
    }
    let mut hints = stderr.lines().filter_map(|line| line.strip_prefix("hint: "));
    let hinted = expected.hint.is_empty() || hints.any(|hint| hint.contains(expected.hint));
    ensure!(hinted, wrong(format!("printed no hint with {:?}", expected.hint)));
    ensure!(!stderr.contains("panicked"), wrong("panicked".to_owned()));
    Ok(())
}

/// Runs `blixard` and checks that it fails as expected.
pub(super) fn refused(host: &Host, words: &[&str], expected: &Expected<'_>) -> anyhow::Result<()> {
    check(&host.run(&[&["blixard"], words].concat())?, expected)
}
