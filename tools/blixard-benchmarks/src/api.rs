//! `api`: the time that the middleware adds to a call, and the effect of a flood on leases and on other callers.
//!
//! docs/dev/benchmarks.md describes the method.

mod flood;

use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use blixard_e2e::Workspace;
use blixard_e2e::host::Binaries;
use blixard_e2e::image::Image;
use blixard_e2e::step;
use blixard_e2e::test_cluster::{Lifetime, TestCluster};
use serde::Deserialize;

use super::outcome::Rounds;
use super::{Bench, Outcome};

pub(crate) const BENCH: Bench = Bench {
    name: "api",
    measures: "a read and a write with and without the middleware; leases and other callers during a flood",
    run,
};

/// Selects [`SMOKE`] and the existing debug binaries.
const SMOKE_VARIABLE: &str = "BLIXARD_BENCH_SMOKE";

/// The middleware may add 10 % to the time of a call.
const OVERHEAD_RATIO: f64 = 1.1;

/// How much is measured.
struct Size {
    /// Alternating rounds with and without the middleware.
    rounds: u32,
    /// Calls per round and side.
    calls: u32,
    /// Alternating rounds with and without a flood.
    floods: u32,
    /// How long the other callers are measured in each of those.
    seconds: u32,
    /// The flood's calls per second.
    flood_rate: u32,
}

/// A flood lasts longer than a lease, and has 100 times the default rate limit.
const FULL: Size = Size { rounds: 100, calls: 200, floods: 5, seconds: 10, flood_rate: 5000 };
const SMOKE: Size = Size { rounds: 10, calls: 30, floods: 1, seconds: 2, flood_rate: 500 };

/// The mean time of a call in each round, in microseconds: with the middleware, and without it.
#[derive(Deserialize)]
struct Overhead {
    reads: Vec<(f64, f64)>,
    writes: Vec<(f64, f64)>,
}

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    let (size, binaries, name) = if std::env::var_os(SMOKE_VARIABLE).is_some() {
        (SMOKE, Binaries::built(workspace)?, "api, smoke test of debug builds")
    } else {
        step::build_release(workspace)?;
        step::build_release_programs(workspace, &["blixard-bench"])?;
        (FULL, Binaries::released(workspace)?, BENCH.name)
    };
    let mut outcome = Outcome::new(name, size.rounds);
    let overhead = step::step("measuring the middleware", || overhead(workspace, &binaries.writers, &size))?;
    for (metric, pairs) in
        [("read ÷ no middleware", overhead.reads), ("write ÷ no middleware", overhead.writes)]
    {
        outcome.add_rounds(&Rounds { metric, unit: "µs", pairs, must: OVERHEAD_RATIO, goal: 1.0 });
    }

    let image = Image::ready(workspace, &mut step::say)?;
    let test_cluster = TestCluster::start(workspace, &image, 4, Lifetime::Attached)?;
    let (client, servers) = test_cluster.hosts().split_last().context("no hosts")?;
    step::step("forming a cluster", || flood::prepare(servers, client, &binaries))?;
    step::step("flooding the leader", || flood::measure(servers, client, &size, &mut outcome))?;
    test_cluster.end()?;
    Ok(outcome)
}

fn overhead(workspace: &Workspace, program: &Path, size: &Size) -> anyhow::Result<Overhead> {
    // Not a temporary directory, which may be in memory and make fsync free.
    let dir = workspace.target().join("bench-api");
    if dir.exists() {
        std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    }
    let mut command = Command::new(program);
    command.arg("api-gate").arg("--dir").arg(&dir);
    command.args([format!("--rounds={}", size.rounds), format!("--calls={}", size.calls)]);
    let json = step::output(&mut command)?;
    std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    serde_json::from_str(&json).context("`blixard-bench api-gate` printed invalid JSON")
}
