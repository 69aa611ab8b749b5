//! `test` and `e2e`: everything that runs.

use std::process::{Command, ExitCode};

use anyhow::Context as _;
use blixard_testkit::Workspace;
use blixard_testkit::image::Image;
use blixard_testkit::scenario::{self, Needs, Scenario};

use crate::{lanes, step};

/// More than these have not been tried together; their hosts share one kernel and its locks.
const MOST_LANES: usize = 4;

/// Runs the tests of every crate, then every scenario.
pub(crate) fn test() -> anyhow::Result<ExitCode> {
    let workspace = Workspace::here()?;
    let tests = if has_nextest() {
        let run = step::cargo(&workspace, &["nextest", "run", "--workspace", "--no-fail-fast"], &[]);
        // nextest runs no examples of the documentation.
        run.and(step::cargo(&workspace, &["test", "--quiet", "--workspace", "--doc"], &[]))
    } else {
        step::say("cargo-nextest is not installed: `cargo test` does as well");
        step::cargo(&workspace, &["test", "--workspace", "--no-fail-fast"], &[])
    };
    let scenarios = run_scenarios(&workspace, &scenario::all().collect::<Vec<_>>(), lanes());
    match (tests, scenarios) {
        (Ok(()), scenarios) => scenarios,
        (Err(tests), Ok(_)) => Err(tests),
        (Err(tests), Err(scenarios)) => anyhow::bail!("{tests:#}\nand {scenarios:#}"),
    }
}

/// Runs simulations.
pub(crate) fn sim(arguments: &[String]) -> anyhow::Result<ExitCode> {
    let run = ["run", "--quiet", "-p", "blixard-sim", "--"];
    let arguments: Vec<&str> = run.into_iter().chain(arguments.iter().map(String::as_str)).collect();
    step::cargo(&Workspace::here()?, &arguments, &[])?;
    Ok(ExitCode::SUCCESS)
}

/// Runs the scenarios of these names, or all, so many at a time.
pub(crate) fn e2e(names: &[String], jobs: Option<usize>) -> anyhow::Result<ExitCode> {
    run_scenarios(&Workspace::here()?, &scenario::select(names)?, jobs.unwrap_or_else(lanes))
}

/// Runs one for which everything is built, for the process that runs several.
pub(crate) fn e2e_here(names: &[String]) -> anyhow::Result<ExitCode> {
    let workspace = Workspace::here()?;
    let image = Image::ready(&workspace, &mut step::say)?;
    let selected = scenario::select(names)?;
    lanes::run_here(&workspace, &image, selected.first().context("no scenario")?)
}

/// One for each core: a guest without KVM takes one while it boots.
fn lanes() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).min(MOST_LANES)
}

/// Lists the scenarios.
pub(crate) fn list() -> ExitCode {
    for scenario in scenario::all() {
        println!("{:<24} {}", scenario.name, scenario.shows);
    }
    ExitCode::SUCCESS
}

fn run_scenarios(workspace: &Workspace, scenarios: &[Scenario], lanes: usize) -> anyhow::Result<ExitCode> {
    let image = Image::ready(workspace, &mut step::say)?;
    if scenarios.iter().any(|scenario| scenario.needs != Needs::TestHosts) {
        step::build_for_scenarios(workspace)?;
    }
    let tally = lanes::run(workspace, &image, scenarios, lanes);
    anyhow::ensure!(tally.failed == 0, "{} of the end-to-end scenarios failed; see FAIL above", tally.failed);
    Ok(ExitCode::SUCCESS)
}

fn has_nextest() -> bool {
    let output = Command::new("cargo-nextest").args(["nextest", "--version"]).output();
    output.is_ok_and(|output| output.status.success())
}
