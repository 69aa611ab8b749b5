//! `nix`: checks the project's Nix code without booting a guest.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::Context as _;

const NIXPKGS: &str = "BLIXARD_NIXPKGS";
const LIB: &str = "BLIXARD_NIXPKGS_LIB";
const MICROVM: &str = "BLIXARD_MICROVM_NIX";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Run only these evaluations: `flake`, or the name of a file of cases in checks/offline, such as `snippets`
    #[arg(value_name = "CHECK", conflicts_with = "update")]
    checks: Vec<String>,
    /// A checkout of NixOS/nixpkgs (default: `BLIXARD_NIXPKGS`); without it, evaluation is reported as skipped
    #[arg(long, value_name = "DIR")]
    nixpkgs: Option<PathBuf>,
    /// A checkout of microvm-nix/microvm.nix (default: `BLIXARD_MICROVM_NIX`); the checks that need it are skipped without it
    #[arg(long, value_name = "DIR")]
    microvm: Option<PathBuf>,
    /// A checkout of nix-community/nixpkgs.lib for the stand-in (default: `BLIXARD_NIXPKGS_LIB`, or else nixpkgs)
    #[arg(long, value_name = "DIR")]
    lib: Option<PathBuf>,
    /// Update the snapshots and option pages, and check nothing
    #[arg(long)]
    update: bool,
}

/// Runs the scenarios in a child process, which gets its settings from the environment.
pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let nixpkgs = checkout(arguments.nixpkgs.as_ref(), NIXPKGS)?;
    let microvm = checkout(arguments.microvm.as_ref(), MICROVM)?;
    let lib = checkout(arguments.lib.as_ref(), LIB)?.or_else(|| nixpkgs.clone());
    anyhow::ensure!(
        !arguments.update || (nixpkgs.is_some() && microvm.is_some()),
        "--update evaluates with nixpkgs and microvm.nix; pass their checkouts with --nixpkgs and --microvm"
    );

    let mut e2e = Command::new(std::env::current_exe().context("cannot find the current executable")?);
    e2e.arg("e2e");
    if arguments.update {
        e2e.env("BLIXARD_UPDATE_SNAPSHOTS", "1").env("BLIXARD_NIX_CHECKS", "snapshots,pages");
    } else if arguments.checks.is_empty() {
        e2e.arg("nix_builds");
    } else {
        e2e.env("BLIXARD_NIX_CHECKS", arguments.checks.join(","));
    }
    e2e.arg("nix_evaluates");
    for (variable, dir) in [(NIXPKGS, nixpkgs), (MICROVM, microvm), (LIB, lib)] {
        e2e.envs(dir.map(|dir| (variable, dir)));
    }
    let status = e2e.status().context("cannot start the scenarios")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the absolute path of the checkout that a flag names, or else a variable.
fn checkout(flag: Option<&PathBuf>, variable: &str) -> anyhow::Result<Option<PathBuf>> {
    let from_variable = || std::env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from);
    let dir = flag.cloned().or_else(from_variable);
    dir.map(|dir| dir.canonicalize().with_context(|| format!("cannot find {}", dir.display()))).transpose()
}
