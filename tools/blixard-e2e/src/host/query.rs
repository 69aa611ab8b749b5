//! Reads a test host's state: JSON from `blixard`, units' processes, and conditions to wait for.

use std::time::Duration;

use anyhow::Context as _;
use serde_json::Value;

use super::Host;
use crate::wait::{self, Seen};

impl Host {
    /// Runs `blixard` with these shell words and `--json`, and parses its output.
    pub(crate) fn json(&self, arguments: &str) -> anyhow::Result<Value> {
        let output = self.shell(&format!("blixard {arguments} --json"))?;
        serde_json::from_str(&output)
            .with_context(|| format!("`blixard {arguments}` printed invalid JSON: {output}"))
    }

    /// Returns the PID of a unit's main process, or `0`.
    pub(crate) fn main_pid(&self, unit: &str) -> anyhow::Result<String> {
        let pid = self.run_ok(&["systemctl", "show", "--value", "--property=MainPID", unit])?;
        Ok(pid.trim().to_owned())
    }

    /// Returns a field of `/proc/PID/status` that is given in KiB, such as `VmRSS`.
    pub(crate) fn memory_kib(&self, pid: &str, field: &str) -> anyhow::Result<u64> {
        let line = self.shell(&format!("grep {field}: /proc/{pid}/status"))?;
        Ok(line.split_whitespace().nth(1).unwrap_or_default().parse()?)
    }

    /// Waits until a script prints nothing. The script lists things that should disappear.
    pub(crate) fn await_no_output(&self, limit: Duration, script: &str) -> anyhow::Result<()> {
        wait::until(&format!("`{script}` to print nothing on {}", self.name()), limit, || {
            let output = self.look(script)?;
            Ok(if output.trim().is_empty() { Seen::Done(()) } else { Seen::Instead(output) })
        })
    }

    /// Waits until the daemon has logged `text`.
    pub(crate) fn await_logged(&self, text: &str) -> anyhow::Result<()> {
        wait::until(&format!("{} to log {text:?}", self.name()), Duration::from_mins(2), || {
            let journal = self.journal("blixardd")?;
            Ok(if journal.contains(text) { Seen::Done(()) } else { Seen::Instead(journal) })
        })
    }
}
