//! Everything a developer runs: `cargo xtask help`.
//!
//! Owns the commands and how they report; what a test host is, and what a scenario does, is the test
//! kit's. Nothing here is part of a shipped binary.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a tool for the terminal, which runs programs and takes the time they need"
)]

mod bench;
mod demo;
mod lanes;
mod nix;
mod package;
mod step;
mod suite;
mod testhost;
mod tidy;
mod verify;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(
    name = "cargo xtask",
    about = "Everything a developer of Blixard runs",
    disable_version_flag = true
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Check what can be checked without running: format, lints, tidy, documentation. Writes no source
    Verify,
    /// Format, and apply what clippy can fix by itself
    Fix,
    /// Check the rules of this project alone: headers, lengths, layers, tests, manifests
    Tidy,
    /// Run every unit test, then the end-to-end scenarios of the main paths (as root)
    Test {
        /// Also run the long scenarios: fault injection, upgrade and packaging
        #[arg(long)]
        all: bool,
    },
    /// Run end-to-end scenarios on test hosts (as root); all of them without a name
    E2e {
        /// Names of scenarios
        scenarios: Vec<String>,
        /// List them instead
        #[arg(long)]
        list: bool,
        /// How many run at a time: one for each core, if nothing is said
        #[arg(long, value_name = "N")]
        jobs: Option<usize>,
        /// Everything is built; run this one in this process
        #[arg(long, hide = true)]
        ready: bool,
    },
    /// Run simulations of a cluster with many seeds; `cargo xtask sim -- --help`
    Sim {
        /// Passed on: --seeds, --minutes, --profile, --seed, --broken
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Test hosts that stay up, to try things on (as root)
    #[command(subcommand)]
    Testhost(testhost::Command),
    /// Deploy a microVM with nginx on a test host and fetch its page (as root)
    Demo {
        /// Leave the host up at the end
        #[arg(long)]
        keep: bool,
    },
    /// Check the flake, the modules and all other Nix of this project on a test host (as root)
    Nix(nix::Arguments),
    /// Build the Debian package in target/debian; the last line of the output is its path
    Package(package::Arguments),
    /// Run a benchmark beside its peer; the last line of the output is one JSON object
    Bench {
        /// Its name; without one, the benchmarks are listed
        name: Option<String>,
        /// Print nothing but the JSON object
        #[arg(long)]
        json: bool,
    },
}

fn main() -> ExitCode {
    let done = match Arguments::parse().command {
        Command::Verify => verify::verify(),
        Command::Fix => verify::fix(),
        Command::Tidy => verify::tidy(),
        Command::Test { all } => suite::test(all),
        Command::E2e { list: true, .. } => Ok(suite::list()),
        Command::E2e { scenarios, ready: true, .. } => suite::e2e_here(&scenarios),
        Command::E2e { scenarios, jobs, .. } => suite::e2e(&scenarios, jobs),
        Command::Sim { arguments } => suite::sim(&arguments),
        Command::Testhost(command) => testhost::run(command),
        Command::Demo { keep } => demo::demo(keep),
        Command::Nix(arguments) => nix::run(&arguments),
        Command::Package(arguments) => package::run(&arguments),
        Command::Bench { name, json } => bench::bench(name.as_deref(), json),
    };
    match done {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
