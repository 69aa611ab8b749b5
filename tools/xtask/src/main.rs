//! Developer tasks; see `cargo xtask help`.
//!
//! This crate defines the commands and their output. Test hosts and scenarios are in `blixard-e2e`. Nothing here is
//! part of a shipped binary.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a command-line tool that runs programs and measures real time"
)]

mod coverage;
mod demo;
mod lanes;
mod nix;
mod package;
mod suite;
mod testhost;
mod tidy;
mod verify;

use std::process::ExitCode;

use blixard_e2e::scenario::{Area, Shard};
use blixard_e2e::step;
use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Developer tasks for Blixard", disable_version_flag = true)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the static checks: formatting, lints, tidy and the tests named in the docs. Changes no source files
    Verify,
    /// Format the code and apply clippy's automatic fixes
    Fix,
    /// Check only the project's own rules: headers, file lengths, layers, tests and manifests
    Tidy,
    /// Build the manual as a site in target/site, and check its links
    Docs,
    /// Run every unit test, then the end-to-end scenarios of the main paths (as root)
    Test {
        /// Also run rustdoc and the long scenarios: fault injection, upgrade and packaging
        #[arg(long)]
        all: bool,
        /// Run only part K of N. The parts 1/N to N/N together run everything once
        #[arg(long, value_name = "K/N", requires = "all")]
        shard: Option<Shard>,
        /// Number of scenarios to run in parallel [default: one per core with --all, otherwise one more; at most 4]
        #[arg(long, value_name = "N")]
        jobs: Option<usize>,
    },
    /// Run end-to-end scenarios on test hosts (as root)
    E2e {
        /// Scenario names [default: all]
        scenarios: Vec<String>,
        /// Select the scenarios of one area; --list shows the areas
        #[arg(long, value_name = "NAME", conflicts_with = "scenarios")]
        area: Option<Area>,
        /// List the scenarios instead of running them
        #[arg(long)]
        list: bool,
        /// Number of scenarios to run in parallel [default: one per core, at most 4]
        #[arg(long, value_name = "N")]
        jobs: Option<usize>,
        /// Run one scenario in this process, without building
        #[arg(long, hide = true)]
        ready: bool,
    },
    /// Report the line coverage of each shipped crate; needs the LLVM tools of the compiler's version
    Coverage(coverage::Arguments),
    /// Run cluster simulations with many seeds; see `cargo xtask sim -- --help`
    Sim {
        /// Arguments for the simulator: --seeds, --minutes, --profile, --seed, --broken
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Manage persistent test hosts for manual testing (as root)
    #[command(subcommand)]
    Testhost(testhost::Command),
    /// Deploy a VM with nginx on a test host and fetch its page (as root)
    Demo {
        /// Leave the host up at the end
        #[arg(long)]
        keep: bool,
    },
    /// Check the flake, the modules and the project's other Nix code on a test host (as root)
    Nix(nix::Arguments),
    /// Build the Debian package in target/debian; the last line of the output is its path
    Package(package::Arguments),
    /// Run a benchmark; the last line of the output is a JSON object
    #[command(disable_help_flag = true)]
    Bench {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

fn main() -> ExitCode {
    let done = match Arguments::parse().command {
        Command::Verify => verify::verify(),
        Command::Fix => verify::fix(),
        Command::Tidy => verify::tidy(),
        Command::Docs => verify::docs(),
        Command::Test { all, shard, jobs } => suite::test(all.then(|| shard.unwrap_or(Shard::WHOLE)), jobs),
        Command::E2e { scenarios, area, list: true, .. } => suite::list(&scenarios, area),
        Command::E2e { scenarios, ready: true, .. } => suite::e2e_here(&scenarios),
        Command::E2e { scenarios, area, jobs, .. } => suite::e2e(&scenarios, area, jobs),
        Command::Coverage(arguments) => coverage::run(&arguments),
        Command::Sim { arguments } => suite::sim(&arguments),
        Command::Testhost(command) => testhost::run(command),
        Command::Demo { keep } => demo::demo(keep),
        Command::Nix(arguments) => nix::run(&arguments),
        Command::Package(arguments) => package::run(&arguments),
        Command::Bench { arguments } => bench(&arguments),
    };
    match done {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The benchmarks are a program of their own, so that no other command waits for them to compile.
fn bench(arguments: &[String]) -> anyhow::Result<ExitCode> {
    let mut cargo = step::cargo_command(&blixard_e2e::Workspace::here()?);
    let status =
        cargo.args(["run", "--quiet", "--bin", "blixard-benchmarks", "--"]).args(arguments).status()?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
