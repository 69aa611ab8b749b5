//! Runs the tests in `crates/blixard-nix/tests/real_nix` on a test host.

use super::Context;

const PROGRAM: &str = "/usr/local/bin/real-nix";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let tests = context.tests("real_nix")?;
    let host = &context.host()?;
    host.copy_in(&tests, PROGRAM, 0o755)?;
    // `nix flake check` runs the tests that are not ignored, and has no Nix in its sandbox.
    host.run_ok(&["env", "PATH=/nonexistent", PROGRAM])?;
    // Creates the store's directories, including `gcroots`.
    host.run_ok(&["nix-store", "--init"])?;
    // The host has neither sources nor cargo, so snapshots cannot be updated. Tests run sequentially, because Nix warns
    // about concurrent cache access and some tests check all of its output.
    let snapshots = ["env", "INSTA_WORKSPACE_ROOT=/root", "INSTA_UPDATE=no"];
    let tests = [PROGRAM, "--test-threads=1", "--include-ignored"];
    host.run_ok(&[snapshots, tests].concat()).map(drop)
}
