//! Measurements on a test host that several benchmarks share.

use anyhow::{Context as _, ensure};
use blixard_e2e::host::Host;

/// Prints a command's duration in microseconds.
const TIMED: &str = r#"begun=$EPOCHREALTIME
"$@" >/tmp/timed.log 2>&1 || { cat /tmp/timed.log >&2; exit 1; }
echo $(( ${EPOCHREALTIME/./} - ${begun/./} ))"#;

/// Returns a command's duration in seconds, without the time it takes to enter the host.
pub(crate) fn timed(host: &Host, argv: &[&str]) -> anyhow::Result<f64> {
    let whole = [&["bash", "-euo", "pipefail", "-c", TIMED, "timed"], argv].concat();
    let micros: u32 =
        host.run_ok(&whole)?.trim().parse().context("the output is not a number of microseconds")?;
    Ok(f64::from(micros) / 1e6)
}

/// Reads the resident memory in MB (10^6 bytes) from the text of `/proc/PID/status`.
pub(crate) fn resident_megabytes(status: &str) -> anyhow::Result<f64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    let (kib, unit) = line.trim().split_once(' ').context("VmRSS without a unit")?;
    ensure!(unit == "kB", "VmRSS is in {unit}");
    Ok(f64::from(kib.parse::<u32>()?) * 1024.0 / 1e6)
}
