//! `nix`: checks all Nix code in the project.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::Context as _;

/// The scenarios that use the project's Nix code.
const SCENARIOS: [&str; 5] =
    ["nix_evaluates", "plain_microvm_nix", "flake_app_deploys", "profiles_boot", "nixos_tests"];

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// A checkout of nix-community/nixpkgs.lib; without it, evaluation is reported as skipped
    #[arg(long, value_name = "DIR")]
    lib: Option<PathBuf>,
    /// A checkout of microvm-nix/microvm.nix; the checks that need it are skipped without it
    #[arg(long, value_name = "DIR")]
    microvm: Option<PathBuf>,
    /// Update the snapshots and option pages instead of comparing them
    #[arg(long)]
    update: bool,
}

/// Runs the scenarios in a child process, which gets its settings from the environment.
pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let scenarios = if arguments.update { &SCENARIOS[..1] } else { &SCENARIOS[..] };
    let mut e2e = Command::new(std::env::current_exe().context("cannot find the current executable")?);
    e2e.arg("e2e").args(scenarios);
    let checkouts = [("BLIXARD_NIXPKGS_LIB", &arguments.lib), ("BLIXARD_MICROVM_NIX", &arguments.microvm)];
    for (variable, dir) in checkouts {
        if let Some(dir) = dir {
            let dir = dir.canonicalize().with_context(|| format!("cannot find {}", dir.display()))?;
            e2e.env(variable, dir);
        }
    }
    if arguments.update {
        e2e.env("BLIXARD_UPDATE_SNAPSHOTS", "1");
    }
    let status = e2e.status().context("cannot start the scenarios")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
