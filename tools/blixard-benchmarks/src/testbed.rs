//! The binaries and the test hosts that a benchmark runs on.

use blixard_e2e::host::Binaries;
use blixard_e2e::image::Image;
use blixard_e2e::test_cluster::{Lifetime, TestCluster};
use blixard_e2e::{Workspace, step};

/// Returns whether to make a short run with the existing debug binaries, which only tests the benchmark itself.
pub(crate) fn is_smoke() -> bool {
    std::env::var_os("BLIXARD_BENCH_SMOKE").is_some()
}

/// Builds the release binaries, unless this is a smoke test.
pub(crate) fn binaries(workspace: &Workspace) -> anyhow::Result<Binaries> {
    if is_smoke() {
        return Binaries::built(workspace);
    }
    step::build_release(workspace)?;
    Binaries::released(workspace)
}

/// The title of a benchmark's outcome, which marks a smoke test.
pub(crate) fn title(name: &str) -> String {
    if is_smoke() { format!("{name}, smoke test of debug builds") } else { name.to_owned() }
}

/// Boots this many test hosts.
pub(crate) fn start(workspace: &Workspace, hosts: usize) -> anyhow::Result<TestCluster> {
    TestCluster::start(workspace, &Image::ready(workspace, &mut step::say)?, hosts, Lifetime::Attached)
}
