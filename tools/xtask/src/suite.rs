//! `test`, `e2e` and `sim`: runs the test suites.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::process::ExitCode;

use anyhow::Context as _;
use blixard_e2e::image::Image;
use blixard_e2e::release::{self, Release};
use blixard_e2e::scenario::{self, Area, Needs, Scenario, Shard, Tier};
use blixard_e2e::{Workspace, conda};

use crate::{lanes, step};

/// More parallel scenarios have not been tested. Their hosts share one kernel and its locks.
const MAX_LANES: usize = 4;

/// The long suite runs the model tests and property tests with more cases than CI has time for.
const LONG_MODEL_SIZES: [(&str, &str); 2] = [("BLIXARD_MODEL_STEPS", "2000"), ("PROPTEST_CASES", "300")];

/// Runs the Cargo tests and then the scenarios: those of CI, or a part of the whole suite.
pub(crate) fn test(shard: Option<Shard>, jobs: Option<usize>) -> anyhow::Result<ExitCode> {
    let workspace = Workspace::here()?;
    let partition = shard.map(|shard| format!("--partition=hash:{shard}"));
    // The transcripts, and the tests of real programs, spend most of their time waiting.
    let threads = format!("--test-threads={}", cores() + 2);
    let mut nextest = nextest_arguments(&workspace)?;
    nextest.push(&threads);
    nextest.extend(partition.as_deref());
    if is_root() {
        install_for_root(&workspace)?;
    }
    let model_sizes: &[_] = if shard.is_some() { &LONG_MODEL_SIZES } else { &[] };
    let mut results = vec![step::cargo(&workspace, &nextest, model_sizes)];
    if shard.is_some_and(Shard::is_last) {
        let rustdoc = ["doc", "--workspace", "--no-deps"];
        results.push(step::cargo(&workspace, &rustdoc, &[("RUSTDOCFLAGS", "-D warnings")]));
    }
    // The scenarios of CI leave the cores idle for part of their time. The long ones run several daemons each, and
    // miss their deadlines on a crowded machine.
    let lanes = if shard.is_some() { lanes() } else { (lanes() + 1).min(MAX_LANES) };
    let scenarios = shard.map_or_else(scenarios_of_ci, Shard::scenarios);
    results.push(run_scenarios(&workspace, &scenarios, jobs.unwrap_or(lanes)).map(drop));
    let failures: Vec<String> =
        results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    anyhow::ensure!(failures.is_empty(), "{}", failures.join("\nand "));
    Ok(ExitCode::SUCCESS)
}

/// Makes the image's QEMU a program of the tests. Debian's package would remove a `qemu-utils` from backports.
fn lend_qemu(workspace: &Workspace, image: &Image) -> anyhow::Result<()> {
    const SCRIPT: &str = r#"#!/bin/sh
usr=$(dirname "$0")/image/usr
exec "$usr/lib64/ld-linux-x86-64.so.2" --library-path "$usr/lib/x86_64-linux-gnu" "$usr/bin/qemu-system-x86_64" "$@"
"#;
    let programs = workspace.programs();
    fs::create_dir_all(&programs)?;
    let link = programs.join("image");
    if link.is_symlink() {
        fs::remove_file(&link)?;
    }
    symlink(image.dir(), link)?;
    let program = programs.join("qemu-system-x86_64");
    fs::write(&program, SCRIPT)?;
    Ok(fs::set_permissions(program, fs::Permissions::from_mode(0o755))?)
}

/// Installs the programs that root's Cargo tests need.
pub(crate) fn install_for_root(workspace: &Workspace) -> anyhow::Result<()> {
    // This installs `ip` and `unshare`.
    let image = Image::ready(workspace, &mut step::say)?;
    lend_qemu(workspace, &image)?;
    let programs = [
        ("dbus-daemon", "dbus-daemon"),
        ("nft", "nftables"),
        ("openssl", "openssl"),
        ("qemu-img", "qemu-utils"),
        ("rsync", "rsync"),
        ("sysctl", "procps"),
        ("wg", "wireguard-tools"),
        ("wireguard-go", "wireguard-go"),
    ];
    blixard_e2e::image::install_programs(&programs, &mut step::say)
}

fn scenarios_of_ci() -> Vec<Scenario> {
    scenario::all().filter(|scenario| scenario.tier == Tier::Ci).collect()
}

/// The named scenarios, those of an area, or all of them.
fn select(names: &[String], area: Option<Area>) -> anyhow::Result<Vec<Scenario>> {
    let mut scenarios = scenario::select(names)?;
    scenarios.retain(|scenario| area.is_none_or(|area| scenario.area == area));
    Ok(scenarios)
}

/// Runs simulations.
pub(crate) fn sim(arguments: &[String]) -> anyhow::Result<ExitCode> {
    let run = ["run", "--quiet", "--bin", "blixard-sim", "--"];
    let arguments: Vec<&str> = run.into_iter().chain(arguments.iter().map(String::as_str)).collect();
    step::cargo(&Workspace::here()?, &arguments, &[])?;
    Ok(ExitCode::SUCCESS)
}

/// Runs the selected scenarios, `jobs` at a time.
pub(crate) fn e2e(names: &[String], area: Option<Area>, jobs: Option<usize>) -> anyhow::Result<ExitCode> {
    run_scenarios(&Workspace::here()?, &select(names, area)?, jobs.unwrap_or_else(lanes))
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
    cores().min(MAX_LANES)
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Lists the selected scenarios with their areas and tiers.
pub(crate) fn list(names: &[String], area: Option<Area>) -> anyhow::Result<ExitCode> {
    for scenario in select(names, area)? {
        let tier = if scenario.tier == Tier::Long { "long" } else { "CI" };
        println!("{:<28} {:<10} {tier:<4} {}", scenario.name, scenario.area.name(), scenario.shows);
    }
    Ok(ExitCode::SUCCESS)
}

fn run_scenarios(workspace: &Workspace, scenarios: &[Scenario], lanes: usize) -> anyhow::Result<ExitCode> {
    let image = Image::ready(workspace, &mut step::say)?;
    if scenarios.iter().any(|scenario| scenario.needs != Needs::TestHosts) {
        step::build_for_scenarios(workspace)?;
    }
    // Build before any scenario starts: a concurrent compiler would make leases expire.
    if scenarios.iter().any(|scenario| scenario.needs == Needs::Release) {
        for commit in release::selected()? {
            step::step(&format!("building the release {commit:.8}"), || Release::build(workspace, commit))?;
        }
    }
    let tally = lanes::run(workspace, &image, scenarios, lanes);
    anyhow::ensure!(tally.failed == 0, "{} of the end-to-end scenarios failed; see FAIL above", tally.failed);
    Ok(ExitCode::SUCCESS)
}

/// The arguments of the cargo command that runs the Cargo tests.
///
/// A test with a requirement is marked as ignored, so that a run without it reports the test as skipped. Root runs
/// them all, except for those that scenarios run on test hosts.
pub(crate) fn nextest_arguments(workspace: &Workspace) -> anyhow::Result<Vec<&'static str>> {
    install_nextest(workspace)?;
    let mut arguments = vec!["nextest", "run", "--workspace"];
    if is_root() {
        arguments.extend(["--run-ignored=all", "--filterset=not (binary(real_nix) or binary(real_systemd))"]);
    }
    Ok(arguments)
}

/// Installs cargo-nextest below the target directory, unless cargo finds it.
fn install_nextest(workspace: &Workspace) -> anyhow::Result<()> {
    const VERSION: &str = "=0.9.132";
    let found = step::cargo_command(workspace).args(["nextest", "--version"]).output();
    if found.is_ok_and(|output| output.status.success()) {
        return Ok(());
    }
    step::say("installing cargo-nextest");
    // A download takes seconds and a compilation takes minutes, but only the latter works without micromamba.
    if conda::program(workspace, "cargo-nextest", VERSION).is_ok() {
        return Ok(());
    }
    let root = workspace.target().display().to_string();
    let install = ["install", "--locked", "--debug", "--root", &root, "cargo-nextest", "--version", VERSION];
    step::cargo(workspace, &install, &[])
}

pub(crate) fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_suite_covers_deployment_and_failover() {
        let names: Vec<&str> = scenarios_of_ci().iter().map(|scenario| scenario.name).collect();
        assert!(
            ["real_guest", "real_flakes", "host_killed"].iter().all(|name| names.contains(name)),
            "{names:?}"
        );
        assert!(!names.contains(&"all_killed_under_load"), "{names:?}");
    }

    #[test]
    fn area_selects_scenarios_of_both_tiers() {
        let selected = select(&[], Some(Area::Cluster)).unwrap();
        let has = |name| selected.iter().any(|scenario| scenario.name == name);
        assert_eq!(["cluster_join", "minority_partition", "gc"].map(has), [true, true, false]);
    }
}
