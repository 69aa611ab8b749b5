//! Steps of a command: print the name, run the work, print the duration.

#![allow(clippy::print_stdout, clippy::disallowed_methods, reason = "prints how long each step takes")]

use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::Context as _;

use crate::Workspace;

/// Prints a progress line that stands out from the output of child programs.
pub fn say(message: &str) {
    println!("==> {message}");
}

/// Runs `work` as a step.
pub fn step<T>(name: &str, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    say(name);
    let begun = Instant::now();
    let result = work();
    let outcome = if result.is_ok() { "ok" } else { "FAILED" };
    say(&format!("{name}: {outcome} ({:.1} s)", begun.elapsed().as_secs_f64()));
    result
}

/// Runs cargo in the workspace, on this terminal, as a step.
pub fn cargo(workspace: &Workspace, arguments: &[&str], environment: &[(&str, &str)]) -> anyhow::Result<()> {
    let shown = format!("cargo {}", arguments.join(" "));
    step(&shown, || {
        let status = cargo_command(workspace)
            .args(arguments)
            .envs(environment.iter().copied())
            .status()
            .with_context(|| format!("cannot start `{shown}`"))?;
        anyhow::ensure!(status.success(), "`{shown}` failed ({status})");
        Ok(())
    })
}

/// Cargo, in the workspace's directory.
pub fn cargo_command(workspace: &Workspace) -> Command {
    workspace.command(Workspace::cargo())
}

/// Runs a command that must succeed and returns its standard output. Its standard error goes to the terminal.
pub fn output(command: &mut Command) -> anyhow::Result<String> {
    let program = command.get_program().display().to_string();
    let output =
        command.stderr(Stdio::inherit()).output().with_context(|| format!("cannot start {program}"))?;
    anyhow::ensure!(output.status.success(), "{program} failed ({})", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The programs of a host, and the guest agent.
pub const INSTALLED: [&str; 4] = ["blixardd", "blixard", "blixard-lease", "blixard-guest"];

/// Builds the release binaries, which takes minutes.
pub fn build_release(workspace: &Workspace) -> anyhow::Result<()> {
    build_release_programs(workspace, &INSTALLED)
}

/// Builds installed programs or helpers with the release profile.
///
/// The selected packages decide the libraries' features. They are always the same, so no library is compiled twice.
pub fn build_release_programs(workspace: &Workspace, programs: &[&str]) -> anyhow::Result<()> {
    let packages = ["blixardd", "blixard-cli", "blixard-lease", "blixard-guest", "blixard-lab"];
    let mut words = vec!["build", "--release"];
    words.extend(packages.into_iter().flat_map(|package| ["-p", package]));
    words.extend(programs.iter().flat_map(|&program| ["--bin", program]));
    cargo(workspace, &words, &[])
}

/// Builds the programs that are installed on a machine.
pub fn build_blixard(workspace: &Workspace) -> anyhow::Result<()> {
    build_debug(workspace, &INSTALLED, &[])
}

/// Builds the installed programs, the scenario helpers, and the tests that need a real systemd or Nix.
pub fn build_for_scenarios(workspace: &Workspace) -> anyhow::Result<()> {
    let helpers = ["blixard-bench", "blixard-closure-lab", "blixard-dev", "blixard-otlp-receiver"];
    build_debug(workspace, &[&INSTALLED[..], &helpers].concat(), &["real_systemd", "real_nix"])
}

/// Every debug build selects the whole workspace, so that each library has one set of features and is compiled once.
fn build_debug(workspace: &Workspace, programs: &[&str], tests: &[&str]) -> anyhow::Result<()> {
    let mut words = vec!["build", "--workspace"];
    words.extend(programs.iter().flat_map(|&program| ["--bin", program]));
    words.extend(tests.iter().flat_map(|&test| ["--test", test]));
    cargo(workspace, &words, &[])
}
