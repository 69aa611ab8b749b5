//! Runs the adapters' tests on a test host, because they need a real Nix or systemd, and disrupt the machine.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Context;

const NIX_TESTS: &str = "/usr/local/bin/real-nix";
const SYSTEMD_TESTS: &str = "/usr/local/bin/real-systemd";
const LIMIT: Duration = Duration::from_mins(10);

/// Runs `crates/blixard-nix/tests/real_nix`.
pub(crate) fn nix_adapter(context: &mut Context) -> anyhow::Result<()> {
    let tests = context.tests("real_nix")?;
    let host = &context.host()?;
    host.copy_in(&tests, NIX_TESTS, 0o755)?;
    // `nix flake check` runs the tests that are not ignored, and has no Nix in its sandbox.
    host.run_ok(&["env", "PATH=/nonexistent", NIX_TESTS])?;
    // Creates the store's directories, including `gcroots`.
    host.run_ok(&["nix-store", "--init"])?;
    // The host has neither sources nor cargo, so snapshots cannot be updated. Tests run sequentially, because Nix warns
    // about concurrent cache access and some tests check all of its output.
    let snapshots = ["env", "INSTA_WORKSPACE_ROOT=/root", "INSTA_UPDATE=no"];
    let tests = [NIX_TESTS, "--test-threads=1", "--include-ignored"];
    host.run_ok(&[snapshots, tests].concat()).map(drop)
}

/// Runs `crates/blixard-linux/tests/real_systemd`.
pub(crate) fn systemd_adapter(context: &mut Context) -> anyhow::Result<()> {
    let (binaries, tests) = (context.binaries()?, context.tests("real_systemd")?);
    let host = &context.host()?;
    host.install_blixard(&binaries)?;
    // The tests need the lease watchdog for themselves.
    host.run_ok(&["systemctl", "stop", "blixardd"])?;
    host.copy_in(&tests, SYSTEMD_TESTS, 0o755)?;
    let argv = [
        "env",
        "BLIXARD_REAL_SYSTEMD=1",
        SYSTEMD_TESTS,
        "--test-threads=1",
        "--include-ignored",
        "--nocapture",
    ];
    let output = host.run_within(LIMIT, &argv, &[])?;
    if output.status.success() {
        return Ok(());
    }
    let mut printed = output.unexpected("failed").to_string();
    // Fetch these journals explicitly, because later tests have filled the journal's tail.
    for unit in units_in(&output.stderr) {
        printed += &format!("\n--- {unit}\n{}", host.journal(unit).unwrap_or_default());
    }
    anyhow::bail!(printed)
}

/// Returns the VM units that a text mentions.
fn units_in(text: &str) -> BTreeSet<&str> {
    let words = text.split(|char: char| char.is_whitespace() || "`'\",:;()".contains(char));
    words.filter(|word| word.starts_with("blixard-vm-") && word.ends_with(".service")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_names_are_extracted_from_errors() {
        let error = r"Error: the job to start blixard-vm-real-many\x2d20-run.service ended with `failed`; see `systemctl`";
        let found: Vec<&str> = units_in(error).into_iter().collect();
        assert_eq!(found, [r"blixard-vm-real-many\x2d20-run.service"]);
    }
}
