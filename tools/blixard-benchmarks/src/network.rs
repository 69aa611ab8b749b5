//! `network`: throughput between guests, and the removal of an unhealthy VM.
//!
//! Network namespaces stand in for guests. docs/dev/benchmarks.md describes the method.

mod setup;
mod throughput;
mod unhealthy;

use blixard_e2e::Workspace;
use blixard_e2e::image::Image;
use blixard_e2e::step;
use blixard_e2e::test_cluster::{Lifetime, TestCluster};

use super::{Bench, Outcome, testbed};

pub(crate) const BENCH: Bench = Bench {
    name: "network",
    measures: "guest throughput compared with a bridge and a bare tunnel; DNS and port removal",
    run,
};

/// How much is measured.
struct Size {
    rounds: u32,
    /// The number of VMs that become unhealthy, one after the other.
    failures: u16,
}

const FULL: Size = Size { rounds: 12, failures: 4 };
const SMOKE: Size = Size { rounds: 2, failures: 2 };

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    let size = if testbed::is_smoke() { SMOKE } else { FULL };
    let binaries = testbed::binaries(workspace)?;
    let image = Image::ready(workspace, &mut step::say)?;
    let mut outcome = Outcome::new(&testbed::title(BENCH.name), size.rounds);

    let test_cluster = TestCluster::start(workspace, &image, 4, Lifetime::Attached)?;
    let [n1, n2, n3, n4] = test_cluster.hosts() else { anyhow::bail!("expected four hosts") };
    let ours = step::step("deploying the VMs", || setup::with_blixard([n1, n2], &binaries, size.failures))?;
    let plain = setup::without_blixard([n3, n4])?;
    step::step("measuring throughput", || throughput::measure(&ours, &plain, size.rounds, &mut outcome))?;
    step::step("failing health checks", || unhealthy::measure(&ours, &mut outcome))?;
    test_cluster.end()?;

    Ok(outcome)
}
