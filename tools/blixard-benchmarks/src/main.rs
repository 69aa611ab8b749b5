//! `cargo xtask bench`: benchmarks, judged against a peer tool in the same run or against a fixed limit.
//!
//! Each benchmark is a file with an entry in [`ALL`]. The programs that they start are in `blixard-lab`.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a command-line tool that runs programs and measures real time"
)]

mod backup;
mod boot;
mod deploy_overhead;
mod dev;
mod edit_loop;
mod edit_to_live;
mod failover;
mod fleet;
mod idle_cost;
mod ingress;
mod moves;
mod network;
mod on_host;
mod outcome;
mod rollout;
mod safe_update;
mod testbed;
mod update;
mod vs_nomad;
mod writes;

use std::process::ExitCode;

use anyhow::Context as _;
use blixard_e2e::Workspace;
use clap::Parser;

pub(crate) use outcome::Outcome;

/// A benchmark that can be run by name.
pub(crate) struct Bench {
    name: &'static str,
    measures: &'static str,
    run: fn(&Workspace) -> anyhow::Result<Outcome>,
}

const ALL: &[Bench] = &[
    deploy_overhead::BENCH,
    vs_nomad::BENCH,
    update::BENCH,
    edit_loop::BENCH,
    edit_to_live::BENCH,
    dev::BENCH,
    boot::BENCH,
    failover::BENCH,
    idle_cost::BENCH,
    fleet::BENCH,
    network::BENCH,
    rollout::BENCH,
    backup::BENCH,
    safe_update::BENCH,
    moves::BENCH,
    ingress::BENCH,
];

/// Run a benchmark; the last line of the output is a JSON object
#[derive(Parser)]
#[command(name = "cargo xtask bench", bin_name = "cargo xtask bench")]
struct Arguments {
    /// Benchmark name; omit it to list the benchmarks
    name: Option<String>,
    /// Print only the JSON object
    #[arg(long)]
    json: bool,
}

fn main() -> ExitCode {
    let Arguments { name, json } = Arguments::parse();
    bench(name.as_deref(), json).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}

/// Runs a benchmark, and exits with a failure if it misses a required value.
fn bench(name: Option<&str>, json: bool) -> anyhow::Result<ExitCode> {
    let Some(name) = name else {
        return Ok(list());
    };
    let bench = find(ALL, name)?;
    let outcome = (bench.run)(&Workspace::here()?)?;
    if !json {
        print!("{}", outcome.table());
    }
    println!("{}", serde_json::to_string(&outcome)?);
    Ok(if outcome.passes() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn list() -> ExitCode {
    for bench in ALL {
        println!("{:<24} {}", bench.name, bench.measures);
    }
    ExitCode::SUCCESS
}

fn find<'a>(benches: &'a [Bench], name: &str) -> anyhow::Result<&'a Bench> {
    benches.iter().find(|bench| bench.name == name).with_context(|| {
        let known: Vec<&str> = benches.iter().map(|bench| bench.name).collect();
        format!("unknown benchmark {name:?}; available benchmarks: {}", known.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_benchmark_error_lists_available_ones() {
        let bench = |name| Bench { name, measures: "", run: |_| Ok(Outcome::new("", 1)) };
        let benches = [bench("first"), bench("second")];
        assert_eq!(find(&benches, "second").unwrap().name, "second");
        assert_eq!(
            find(&benches, "third").err().unwrap().to_string(),
            "unknown benchmark \"third\"; available benchmarks: first, second"
        );
    }
}
