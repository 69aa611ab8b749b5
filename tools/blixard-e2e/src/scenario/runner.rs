//! Runs a scenario and prints its result. After a failure, also prints the hosts' logs.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::{Context, Scenario};
use crate::host::Host;
use crate::image::Image;
use crate::{Workspace, wait};

/// Counts of scenario results.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    pub passed: usize,
    pub failed: usize,
    pub skipped: usize,
}

/// An error that skips a scenario instead of failing it.
#[derive(Debug)]
pub struct Skipped(pub String);

impl std::fmt::Display for Skipped {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for Skipped {}

impl std::fmt::Display for Tally {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} passed, {} failed", self.passed, self.failed)?;
        match self.skipped {
            0 => Ok(()),
            skipped => write!(out, ", {skipped} skipped"),
        }
    }
}

/// The result of one scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    Failed,
    Skipped,
}

impl Tally {
    pub fn add(&mut self, verdict: Verdict) {
        let count = match verdict {
            Verdict::Passed => &mut self.passed,
            Verdict::Failed => &mut self.failed,
            Verdict::Skipped => &mut self.skipped,
        };
        *count += 1;
    }
}

/// Runs a scenario. The last printed line is its result.
pub fn run(workspace: &Workspace, image: &Image, scenario: &Scenario) -> Verdict {
    println!("---- {}: {}", scenario.name, scenario.shows);
    let (result, elapsed) = wait::timed(|| run_one(workspace, image, scenario));
    let seconds = elapsed.as_secs_f64();
    match result {
        Ok(()) => {
            println!("PASS {} ({seconds:.1} s)", scenario.name);
            Verdict::Passed
        }
        Err(error) if error.is::<Skipped>() => {
            println!("SKIP {}: {error:#}", scenario.name);
            Verdict::Skipped
        }
        Err(error) => {
            println!("{error:#}\nFAIL {} ({seconds:.1} s)", scenario.name);
            Verdict::Failed
        }
    }
}

fn run_one(workspace: &Workspace, image: &Image, scenario: &Scenario) -> anyhow::Result<()> {
    let mut context = Context::new(workspace, image);
    let result = catch_unwind(AssertUnwindSafe(|| (scenario.run)(&mut context)))
        .unwrap_or_else(|panic| Err(anyhow::anyhow!("the scenario panicked: {}", message(&*panic))));
    if result.as_ref().is_err_and(|error| !error.is::<Skipped>()) {
        context.clusters.iter().flat_map(super::TestCluster::hosts).for_each(dump);
    }
    result.and(context.end_clusters())
}

fn message(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

/// Prints a host's journals and units for debugging.
fn dump(host: &Host) {
    for argv in [
        &["journalctl", "--no-pager", "--lines=60", "--unit=blixardd"][..],
        // VM, fencing and drain units, then warnings from everything else.
        &["journalctl", "--no-pager", "--lines=40", "--unit=blixard-*"],
        &["journalctl", "--no-pager", "--lines=40", "--priority=warning"],
        &["systemctl", "list-units", "--no-pager", "--all", "--plain", "--no-legend", "blixard*"],
        &["systemctl", "--no-pager", "--plain", "--no-legend", "--failed"],
    ] {
        let printed = match host.run(argv) {
            Ok(output) => output.stdout + &output.stderr,
            Err(error) => format!("{error:#}\n"),
        };
        println!(">>>> {}: {}\n{}", host.name(), argv.join(" "), printed.trim_end());
    }
}
