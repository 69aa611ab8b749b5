//! Runs scenarios in parallel. They spend most of their time waiting for guests to boot and leases to expire.
//!
//! Each runs in its own process, and its output is printed when it finishes, so outputs never interleave. The output is
//! also written to a file, which survives an interrupted run.

use std::fs::{self, File};
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::thread;

use anyhow::Context as _;
use blixard_e2e::image::Image;
use blixard_e2e::{Workspace, die_with_parent};

use blixard_e2e::scenario::{self, Scenario, Tally, Verdict};

use crate::step;

/// Scenarios that load every core or assert millisecond timings. They run alone, after the others.
const ALONE: [&str; 19] = [
    "systemd_adapter",
    "all_killed_under_load",
    "fence_under_load",
    "server_disk_full",
    "large_deployment",
    "nix_package_builds",
    "nix_package_tests",
    "kvm_move",
    "adopt_microvm_nix",
    "guest_switch",
    "real_apps",
    "real_nixos",
    "real_nixos_tests",
    "real_podman",
    "nixos_machine",
    "selftest",
    "tutorial",
    "dev",
    "user_test",
];
/// Exit code of a skipped scenario, as in automake.
const SKIPPED: u8 = 77;

/// Runs the scenarios, `lanes` at a time, and prints a summary as the last line.
pub(crate) fn run(workspace: &Workspace, image: &Image, scenarios: &[Scenario], lanes: usize) -> Tally {
    let mut tally = Tally::default();
    if lanes < 2 || scenarios.len() < 2 {
        for scenario in scenarios {
            tally.add(scenario::run(workspace, image, scenario));
        }
    } else {
        let is_alone = |one: &&Scenario| ALONE.contains(&one.name);
        let (alone, parallel): (Vec<&Scenario>, Vec<&Scenario>) = scenarios.iter().partition(is_alone);
        for (group, lanes) in [(parallel, lanes), (alone, 1)] {
            for verdict in run_parallel(workspace, group, lanes) {
                tally.add(verdict);
            }
        }
    }
    println!("{tally}");
    tally
}

/// Runs one scenario in the child process that [`run`] starts.
pub(crate) fn run_here(
    workspace: &Workspace,
    image: &Image,
    scenario: &Scenario,
) -> anyhow::Result<ExitCode> {
    die_with_parent()?;
    Ok(match scenario::run(workspace, image, scenario) {
        Verdict::Passed => ExitCode::SUCCESS,
        Verdict::Failed => ExitCode::FAILURE,
        Verdict::Skipped => ExitCode::from(SKIPPED),
    })
}

fn run_parallel(workspace: &Workspace, scenarios: Vec<&Scenario>, lanes: usize) -> Vec<Verdict> {
    let waiting = Mutex::new(scenarios.into_iter());
    let next = || waiting.lock().ok()?.next();
    let lane = || {
        let mut verdicts = Vec::new();
        while let Some(scenario) = next() {
            verdicts.push(run_in_child(workspace, scenario).unwrap_or_else(|error| {
                println!("{error:#}\nFAIL {}", scenario.name);
                Verdict::Failed
            }));
        }
        verdicts
    };
    thread::scope(|scope| {
        let lanes: Vec<_> = (0..lanes).map(|_| scope.spawn(lane)).collect();
        lanes.into_iter().flat_map(|lane| lane.join().unwrap_or_else(|_| vec![Verdict::Failed])).collect()
    })
}

fn run_in_child(workspace: &Workspace, scenario: &Scenario) -> anyhow::Result<Verdict> {
    // The path from `current_exe` is gone if a build has replaced this program meanwhile.
    let program = "/proc/self/exe";
    let dir = workspace.target().join("e2e");
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let path = dir.join(format!("{}.log", scenario.name));
    let log_file = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    step::say(&format!("{} started; its output is in {}", scenario.name, path.display()));
    let mut command = Command::new(program);
    command.args(["e2e", "--ready", scenario.name]).stdout(log_file.try_clone()?).stderr(log_file);
    let status = command.status().context("cannot run the scenario")?;
    let output = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    print!("{}", String::from_utf8_lossy(&output));
    Ok(match status.code() {
        Some(0) => Verdict::Passed,
        Some(code) if code == i32::from(SKIPPED) => Verdict::Skipped,
        Some(1) => Verdict::Failed,
        _ => anyhow::bail!("the scenario's process exited with {status}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exclusive_scenarios_exist() {
        for name in ALONE {
            assert!(scenario::all().any(|scenario| scenario.name == name), "{name}");
        }
    }
}
