//! Scenarios side by side: most of their time is waiting for guests that boot and for leases that end.
//!
//! Owns who runs beside whom. Each runs in a process of its own, whose output is shown when it is done, so that
//! nobody reads two at once. Until then it is in a file, which is also there when the run was cut off.

use std::fs::{self, File};
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::thread;

use anyhow::Context as _;
use blixard_e2e::image::Image;
use blixard_e2e::{Workspace, die_with_parent};

use blixard_e2e::scenario::{self, Scenario, Tally, Verdict};

use crate::step;

/// Those that load every core by themselves, or promise milliseconds: they run when the others are done.
const ALONE: [&str; 4] = ["systemd_adapter", "all_killed_under_load", "fence_under_load", "server_disk_full"];
/// The exit code of one that could not run here, as automake has it.
const SKIPPED: u8 = 77;

/// Runs these, so many at a time; the last line says how many went how.
pub(crate) fn run(workspace: &Workspace, image: &Image, scenarios: &[Scenario], lanes: usize) -> Tally {
    let mut tally = Tally::default();
    if lanes < 2 || scenarios.len() < 2 {
        for scenario in scenarios {
            tally.add(scenario::run(workspace, image, scenario));
        }
    } else {
        let is_alone = |one: &&Scenario| ALONE.contains(&one.name);
        let (alone, beside): (Vec<&Scenario>, Vec<&Scenario>) = scenarios.iter().partition(is_alone);
        for (group, lanes) in [(beside, lanes), (alone, 1)] {
            for verdict in side_by_side(workspace, group, lanes) {
                tally.add(verdict);
            }
        }
    }
    println!("{tally}");
    tally
}

/// In the process that [`run`] starts for one of them.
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

fn side_by_side(workspace: &Workspace, scenarios: Vec<&Scenario>, lanes: usize) -> Vec<Verdict> {
    let waiting = Mutex::new(scenarios.into_iter());
    let next = || waiting.lock().ok()?.next();
    let lane = || {
        let mut verdicts = Vec::new();
        while let Some(scenario) = next() {
            verdicts.push(run_apart(workspace, scenario).unwrap_or_else(|error| {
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

fn run_apart(workspace: &Workspace, scenario: &Scenario) -> anyhow::Result<Verdict> {
    let program = std::env::current_exe().context("where is this program?")?;
    let dir = workspace.target().join("e2e");
    fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
    let path = dir.join(format!("{}.log", scenario.name));
    let says = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    step::say(&format!("{} begins; what it says is in {}", scenario.name, path.display()));
    let mut command = Command::new(program);
    command.args(["e2e", "--ready", scenario.name]).stdout(says.try_clone()?).stderr(says);
    let status = command.status().context("cannot run the scenario")?;
    let said = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    print!("{}", String::from_utf8_lossy(&said));
    Ok(match status.code() {
        Some(0) => Verdict::Passed,
        Some(code) if code == i32::from(SKIPPED) => Verdict::Skipped,
        Some(1) => Verdict::Failed,
        _ => anyhow::bail!("the scenario's process ended with {status}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_that_run_alone_exist() {
        for name in ALONE {
            assert!(scenario::all().any(|scenario| scenario.name == name), "{name}");
        }
    }
}
