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

    /// Sets a secret, and keeps its value out of every command line. Returns the command's output.
    pub(crate) fn set_secret(&self, name: &str, value: &str) -> anyhow::Result<String> {
        self.run_within(Duration::from_mins(10), &["blixard", "secret", "set", name], value.as_bytes())?.ok()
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
        wait::for_text(text, Duration::from_mins(2), || self.journal("blixardd")).map(drop)
    }

    /// Checks that the daemon has fetched the closure of a VM of the tenant `default`.
    pub(crate) fn check_fetched(&self, vm: &str) -> anyhow::Result<()> {
        let journal = self.journal("blixardd")?;
        let is_fetch =
            |line: &str| line.contains(" fetched closure") && line.contains(&format!("vm=default/{vm} "));
        anyhow::ensure!(journal.lines().any(is_fetch), "nothing was fetched for {vm}: {journal}");
        Ok(())
    }

    /// Returns a counter of the host's interface on the bridge, such as `rx_bytes`.
    pub(crate) fn link_counter(&self, name: &str) -> anyhow::Result<u64> {
        Ok(self.run_ok(&["cat", &format!("/sys/class/net/host0/statistics/{name}")])?.trim().parse()?)
    }
}
