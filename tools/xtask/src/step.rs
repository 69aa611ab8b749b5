//! Steps of a command: print the name, run the work, print the duration.

use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::Context as _;
use blixard_e2e::Workspace;

/// Prints a progress line that stands out from the output of child programs.
pub(crate) fn say(message: &str) {
    println!("==> {message}");
}

/// Runs `work` as a step.
pub(crate) fn step<T>(name: &str, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    say(name);
    let begun = Instant::now();
    let result = work();
    let outcome = if result.is_ok() { "ok" } else { "FAILED" };
    say(&format!("{name}: {outcome} ({:.1} s)", begun.elapsed().as_secs_f64()));
    result
}

/// Runs cargo in the workspace, on this terminal, as a step.
pub(crate) fn cargo(
    workspace: &Workspace,
    arguments: &[&str],
    environment: &[(&str, &str)],
) -> anyhow::Result<()> {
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

/// The cargo that runs this tool, or plain `cargo` when the tool was started by hand.
pub(crate) fn cargo_command(workspace: &Workspace) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(workspace.root());
    command
}

/// Runs a command that must succeed and returns its standard output. Its standard error goes to the terminal.
pub(crate) fn output(command: &mut Command) -> anyhow::Result<String> {
    let program = command.get_program().display().to_string();
    let output =
        command.stderr(Stdio::inherit()).output().with_context(|| format!("cannot start {program}"))?;
    anyhow::ensure!(output.status.success(), "{program} failed ({})", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Builds the release binaries, which takes minutes.
pub(crate) fn build_release(workspace: &Workspace) -> anyhow::Result<()> {
    build_release_programs(workspace, &["blixardd", "blixard", "blixard-lease", "blixard-guest"])
}

/// Builds installed programs or helpers with the release profile.
///
/// The selected packages decide the libraries' features. They are always the same, so no library is compiled twice.
pub(crate) fn build_release_programs(workspace: &Workspace, programs: &[&str]) -> anyhow::Result<()> {
    let mut words = [INSTALLED.as_slice(), &["-p", "blixard-lab", "--release"]].concat();
    words.extend(programs.iter().flat_map(|&program| ["--bin", program]));
    cargo(workspace, &words, &[])
}

/// Cargo arguments that build the programs of a host and the guest agent.
const INSTALLED: [&str; 9] =
    ["build", "-p", "blixardd", "-p", "blixard-cli", "-p", "blixard-lease", "-p", "blixard-guest"];

/// Builds the programs that are installed on a machine.
pub(crate) fn build_blixard(workspace: &Workspace) -> anyhow::Result<()> {
    cargo(workspace, &INSTALLED, &[])
}

/// Builds the installed programs, the scenario helpers, and the tests that need a real systemd or Nix.
///
/// Building with `--workspace` gives libraries the same features as in all other tests, so they are not compiled twice.
pub(crate) fn build_for_scenarios(workspace: &Workspace) -> anyhow::Result<()> {
    let programs = [
        "blixardd",
        "blixard",
        "blixard-lease",
        "blixard-guest",
        "blixard-bench",
        "blixard-closure-lab",
        "blixard-otlp-receiver",
    ];
    let mut words = vec!["build", "--workspace", "--test", "real_systemd", "--test", "real_nix"];
    words.extend(programs.into_iter().flat_map(|program| ["--bin", program]));
    cargo(workspace, &words, &[])
}
