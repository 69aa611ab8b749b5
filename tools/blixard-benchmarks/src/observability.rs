//! `observability`: the time of a scrape and of the dashboard's overview, and the memory that monitoring adds.
//!
//! docs/dev/benchmarks.md describes the method.

mod daemon;
mod http;
mod overview;

use blixard_e2e::Workspace;
use blixard_e2e::host::Binaries;
use blixard_e2e::image::Image;
use blixard_e2e::step;
use blixard_e2e::test_cluster::{Lifetime, TestCluster};

use super::outcome::{Better, Limit, NO_LIMIT, median};
use super::{Bench, Outcome};

pub(crate) const BENCH: Bench = Bench {
    name: "observability",
    measures: "a scrape with 200 VMs; the overview with 1,000 hosts and 10,000 VMs; added idle memory",
    run,
};

/// Selects [`SMOKE`] and the existing debug binaries.
const SMOKE_VARIABLE: &str = "BLIXARD_BENCH_SMOKE";

const COLLECTOR: &str = "blixard-otlp-receiver";
const PROGRAMS: [&str; 6] =
    ["blixardd", "blixard", "blixard-lease", "blixard-guest", "blixard-bench", COLLECTOR];

/// How much is measured.
struct Size {
    /// Requests for each page, and scrapes.
    rounds: u32,
    /// Alternating starts of the daemon with and without monitoring, for each number of VMs.
    restarts: u32,
    /// The VMs of the real host when it is idle as in `deploy-overhead`, and when it is scraped.
    idle_vms: u32,
    scraped_vms: u32,
    simulated_hosts: u32,
    simulated_vms: u32,
}

const FULL: Size = Size {
    rounds: 7,
    restarts: 3,
    idle_vms: 20,
    scraped_vms: 200,
    simulated_hosts: 1000,
    simulated_vms: 10_000,
};
const SMOKE: Size =
    Size { rounds: 2, restarts: 1, idle_vms: 2, scraped_vms: 5, simulated_hosts: 60, simulated_vms: 120 };

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    let (size, binaries, name) = if std::env::var_os(SMOKE_VARIABLE).is_some() {
        (SMOKE, Binaries::built(workspace)?, "observability, smoke test of debug builds")
    } else {
        step::build_release_programs(workspace, &PROGRAMS)?;
        (FULL, Binaries::released(workspace)?, BENCH.name)
    };
    let mut outcome = Outcome::new(name, size.rounds);
    step::step("measuring the overview", || {
        overview::measure(workspace, &binaries.writers, &size, &mut outcome)
    })?;

    let image = Image::ready(workspace, &mut step::say)?;
    let test_cluster = TestCluster::start(workspace, &image, 1, Lifetime::Attached)?;
    step::step("measuring the daemon", || {
        daemon::measure(test_cluster.host(0)?, &binaries, &size, &mut outcome)
    })?;
    test_cluster.end()?;
    Ok(outcome)
}

/// Reports the median of times in milliseconds, and applies the limit to the slowest.
fn add_times(outcome: &mut Outcome, name: &str, times: Vec<f64>, limit_ms: f64) {
    let slowest = times.iter().copied().fold(f64::NAN, f64::max);
    for (which, ours, must) in
        [("median", median(times).unwrap_or(f64::NAN), NO_LIMIT), ("slowest", slowest, limit_ms)]
    {
        outcome
            .add_limit(&Limit { metric: &format!("{name}, {which}"), unit: "ms", ours, must }, Better::Lower);
    }
}
