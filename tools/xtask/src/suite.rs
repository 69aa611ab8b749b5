//! `test`, `e2e` and `sim`: runs the test suites.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::{Command, ExitCode};

use anyhow::Context as _;
use blixard_e2e::Workspace;
use blixard_e2e::image::Image;
use blixard_e2e::release::Release;
use blixard_e2e::scenario::{self, Needs, Scenario, Tier};

use crate::{lanes, step};

/// More parallel scenarios have not been tested. Their hosts share one kernel and its locks.
const MAX_LANES: usize = 4;

/// Runs the tests of every crate, then the scenarios of the main paths, or all scenarios.
pub(crate) fn test(all: bool, jobs: Option<usize>) -> anyhow::Result<ExitCode> {
    let workspace = Workspace::here()?;
    let tests = step::cargo(&workspace, &nextest_arguments()?, &[]);
    // The main scenarios leave the cores idle for part of their time. The long ones run several daemons each, and
    // miss their deadlines on a crowded machine.
    let lanes = if all { lanes() } else { (lanes() + 1).min(MAX_LANES) };
    let scenarios = run_scenarios(&workspace, &selection(all), jobs.unwrap_or(lanes));
    match (tests, scenarios) {
        (Ok(()), scenarios) => scenarios,
        (Err(tests), Ok(_)) => Err(tests),
        (Err(tests), Err(scenarios)) => anyhow::bail!("{tests:#}\nand {scenarios:#}"),
    }
}

fn selection(all: bool) -> Vec<Scenario> {
    scenario::all().filter(|scenario| all || scenario.tier == Tier::Ci).collect()
}

/// Runs simulations.
pub(crate) fn sim(arguments: &[String]) -> anyhow::Result<ExitCode> {
    let run = ["run", "--quiet", "--bin", "blixard-sim", "--"];
    let arguments: Vec<&str> = run.into_iter().chain(arguments.iter().map(String::as_str)).collect();
    step::cargo(&Workspace::here()?, &arguments, &[])?;
    Ok(ExitCode::SUCCESS)
}

/// Runs the named scenarios, or all of them, `jobs` at a time.
pub(crate) fn e2e(names: &[String], jobs: Option<usize>) -> anyhow::Result<ExitCode> {
    run_scenarios(&Workspace::here()?, &scenario::select(names)?, jobs.unwrap_or_else(lanes))
}

/// Runs one scenario without building, as a child of the parallel runner.
pub(crate) fn e2e_here(names: &[String]) -> anyhow::Result<ExitCode> {
    let workspace = Workspace::here()?;
    let image = Image::ready(&workspace, &mut step::say)?;
    let selected = scenario::select(names)?;
    lanes::run_here(&workspace, &image, selected.first().context("no scenario")?)
}

/// One per core: a guest without KVM uses a full core while it boots.
fn lanes() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).min(MAX_LANES)
}

/// Lists the scenarios.
pub(crate) fn list() -> ExitCode {
    for scenario in scenario::all() {
        let suite = if scenario.tier == Tier::Long { "--all" } else { "" };
        println!("{:<28} {:<10} {suite:<5} {}", scenario.name, scenario.area.name(), scenario.shows);
    }
    ExitCode::SUCCESS
}

fn run_scenarios(workspace: &Workspace, scenarios: &[Scenario], lanes: usize) -> anyhow::Result<ExitCode> {
    let image = Image::ready(workspace, &mut step::say)?;
    if scenarios.iter().any(|scenario| scenario.needs != Needs::TestHosts) {
        step::build_for_scenarios(workspace)?;
    }
    // Build before any scenario starts: a concurrent compiler would make leases expire.
    if scenarios.iter().any(|scenario| scenario.needs == Needs::Release) {
        step::step("building the last release", || Release::build(workspace))?;
    }
    let tally = lanes::run(workspace, &image, scenarios, lanes);
    anyhow::ensure!(tally.failed == 0, "{} of the end-to-end scenarios failed; see FAIL above", tally.failed);
    Ok(ExitCode::SUCCESS)
}

/// The arguments of the cargo command that runs the Cargo tests.
///
/// A test with a requirement is marked as ignored, so that a run without it reports the test as skipped. Root runs
/// them all, except for those that scenarios run on test hosts.
pub(crate) fn nextest_arguments() -> anyhow::Result<Vec<&'static str>> {
    let version = Command::new("cargo-nextest").args(["nextest", "--version"]).output();
    anyhow::ensure!(
        version.is_ok_and(|output| output.status.success()),
        "cargo-nextest is not installed; run `cargo install --locked cargo-nextest`"
    );
    let mut arguments = vec!["nextest", "run", "--workspace"];
    if fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0) {
        arguments.extend(["--run-ignored=all", "--filterset=not (binary(real_nix) or binary(real_systemd))"]);
    }
    Ok(arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_suite_covers_deployment_and_failover() {
        let names: Vec<&str> = selection(false).iter().map(|scenario| scenario.name).collect();
        assert!(
            ["real_guest", "real_flakes", "host_killed"].iter().all(|name| names.contains(name)),
            "{names:?}"
        );
        assert!(!names.contains(&"all_killed_under_load"), "{names:?}");
    }
}
