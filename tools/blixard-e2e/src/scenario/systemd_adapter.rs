//! Runs the tests in `crates/blixard-linux/tests/real_systemd` on a test host, because they disrupt the machine that
//! they run on.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Context;

const PROGRAM: &str = "/usr/local/bin/real-systemd";
const LIMIT: Duration = Duration::from_mins(10);

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let (binaries, tests) = (context.binaries()?, context.tests("real_systemd")?);
    let host = &context.host()?;
    host.install_blixard(&binaries)?;
    // The tests need the lease watchdog for themselves.
    host.run_ok(&["systemctl", "stop", "blixardd"])?;
    host.copy_in(&tests, PROGRAM, 0o755)?;
    let argv =
        ["env", "BLIXARD_REAL_SYSTEMD=1", PROGRAM, "--test-threads=1", "--include-ignored", "--nocapture"];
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
