//! The adapter of Nix against a real one: the contracts of its ports, and what a contract cannot ask for.
//!
//! The tests are those of `crates/blixard-nix/tests/real_nix`, which a machine without Nix skips.

use anyhow::ensure;

use super::{Context, Needs, Scenario};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "nix_adapter",
    shows: "store, evaluator and inbox of sources keep their contracts with a real Nix",
    needs: Needs::Blixard,
    run,
};

const PROGRAM: &str = "/usr/local/bin/real-nix";

fn run(context: &mut Context) -> anyhow::Result<()> {
    let tests = context.tests("real_nix")?;
    let host = &context.host()?;
    host.copy_in(&tests, PROGRAM, 0o755)?;
    // The first command makes the folders of a store, that of roots among them.
    host.run_ok(&["nix-store", "--init"])?;
    // There are no sources with snapshots to renew, and no cargo to find them. One test at a time: a Nix that finds another
    // at its caches says so, and some tests look at all that it says.
    let snapshots = ["env", "INSTA_WORKSPACE_ROOT=/root", "INSTA_UPDATE=no"];
    let tests = [PROGRAM, "--test-threads=1", "--nocapture"];
    let output = host.run(&[snapshots, tests].concat())?;
    ensure!(!output.stderr.contains("SKIPPED"), "{}", output.stderr);
    output.ok().map(drop)
}
