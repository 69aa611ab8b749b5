//! Helpers that inspect a VM through the cluster, systemd and the guest's console.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::cluster::text;
use crate::host::Host;
use crate::wait::{self, Seen};

/// A generous timeout for a boot or a status change on a busy machine.
const LIMIT: Duration = Duration::from_mins(10);

/// Identifies one run of a guest. Any restart changes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GuestRun {
    /// The guest kernel's boot ID.
    pub(super) boot: String,
    /// The hypervisor's PID.
    pub(super) main_pid: u32,
    pub(super) epoch: u64,
    pub(super) generation: u64,
}

/// A VM of the tenant `default` whose guest prints a line when it has booted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Guest<'a> {
    pub(super) host: &'a Host,
    pub(super) name: &'a str,
}

impl Guest<'_> {
    /// The name of the run unit.
    pub(super) fn unit(self) -> String {
        format!("blixard-vm-default-{}-run.service", self.escaped_name())
    }

    /// The name as it appears in unit names, where a hyphen separates the tenant from the VM.
    fn escaped_name(self) -> String {
        self.name.replace('-', r"\x2d")
    }

    /// Returns a property of the run unit.
    pub(super) fn property(self, name: &str) -> anyhow::Result<String> {
        let property = format!("--property={name}");
        let value = self.host.run_ok(&["systemctl", "show", "--value", &property, &self.unit()])?;
        Ok(value.trim().to_owned())
    }

    /// Returns the hypervisor's PID, if it is running.
    pub(super) fn main_pid(self) -> anyhow::Result<Option<u32>> {
        let pid: u32 = self.property("MainPID")?.parse().context("invalid MainPID")?;
        Ok(Some(pid).filter(|&pid| pid != 0))
    }

    /// Returns the whole console output.
    pub(super) fn console(self) -> anyhow::Result<String> {
        self.host.run_ok(&["blixard", "vm", "logs", self.name])
    }

    /// Counts the occurrences of `words` in the console output on the VM's current host.
    pub(super) fn console_count(self, words: &str) -> anyhow::Result<usize> {
        self.host.sync_journal()?;
        Ok(self.lines_on_current_host()?.iter().map(|line| line.matches(words).count()).sum())
    }

    /// Checks that `words` occur exactly this often in the console output on the VM's current host.
    pub(super) fn check_printed(self, words: &str, expected: usize) -> anyhow::Result<()> {
        let count = self.console_count(words)?;
        ensure!(
            count == expected,
            "{words:?} was printed {count} times, not {expected}: {}",
            self.console()?
        );
        Ok(())
    }

    /// Checks the number of the guest's graceful shutdowns.
    pub(super) fn check_shutdowns(self, expected: usize) -> anyhow::Result<()> {
        self.check_printed(&format!("blixard-guest {} down", self.name), expected)
    }

    /// Counts the guest's graceful shutdowns.
    pub(super) fn shutdowns(self) -> anyhow::Result<usize> {
        self.console_count(&format!("blixard-guest {} down", self.name))
    }

    /// Returns the objects of `vm logs -o json`.
    pub(super) fn console_json(self) -> anyhow::Result<Vec<Value>> {
        let lines = self.host.run_ok(&["blixard", "vm", "logs", "-o", "json", self.name])?;
        lines.lines().map(|line| serde_json::from_str(line).context("a log line is invalid JSON")).collect()
    }

    fn lines_on_current_host(self) -> anyhow::Result<Vec<String>> {
        let (console, shown) = (self.console_json()?, self.shown()?);
        let node = field(&shown, "node");
        // Older versions omit a line's `node`, and return only the current host's lines. A stopped VM has no host.
        let is_current = |line: &&Value| {
            field(line, "node").is_null()
                || field(line, "node") == node
                || node.as_str().is_none_or(str::is_empty)
        };
        let texts = console.iter().filter(is_current).filter_map(|line| field(line, "text").as_str());
        Ok(texts.map(str::to_owned).collect())
    }

    /// Returns the boot IDs from the VM's current host, oldest first.
    pub(super) fn boots(self) -> anyhow::Result<Vec<String>> {
        let printed = format!("blixard-guest {} generation ", self.name);
        let texts = self.lines_on_current_host()?;
        let lines = texts.iter().filter_map(|line| line.split_once(&printed)?.1.split_once(" boot "));
        Ok(lines.map(|(_, boot)| boot.trim().to_owned()).collect())
    }

    /// Waits until the guest has booted more than `boots` times.
    pub(super) fn await_boot_after(self, boots: usize) -> anyhow::Result<()> {
        wait::until(&format!("{} to boot", self.name), LIMIT, || {
            let seen = self.boots()?;
            Ok(if seen.len() > boots { Seen::Done(()) } else { Seen::Instead(self.console()?) })
        })
    }

    /// Returns the output of `vm show -o json`.
    pub(super) fn shown(self) -> anyhow::Result<Value> {
        self.host.json(&format!("vm show {}", self.name))
    }

    /// Waits until the output of `vm show` meets a condition, and returns it.
    pub(super) fn await_shown(self, what: &str, is_met: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        wait::until(&format!("{} to {what}", self.name), LIMIT, || {
            let shown = self.shown()?;
            Ok(if is_met(&shown) { Seen::Done(shown) } else { Seen::Instead(shown.to_string()) })
        })
    }

    /// Waits until the VM has this status.
    pub(super) fn await_status(self, status: &str) -> anyhow::Result<Value> {
        self.await_shown(&format!("be {status}"), |shown| field(shown, "status") == status)
    }

    /// Waits until the VM's reason contains `words`.
    pub(super) fn await_reason(self, words: &str) -> anyhow::Result<()> {
        self.await_shown(&format!("report {words:?}"), |shown| text(shown, "reason").contains(words))
            .map(drop)
    }

    /// Waits until a task with `restart.burst = 2` has failed permanently.
    pub(super) fn await_retries_exhausted(self) -> anyhow::Result<()> {
        self.await_reason("failed 2 times in a row")?;
        self.await_status("failed").map(drop)
    }

    /// Waits until the VM is healthy and returns its run.
    pub(super) fn healthy(self) -> anyhow::Result<GuestRun> {
        let shown = self.await_status("healthy")?;
        let number =
            |name: &str| field(&shown, name).as_u64().with_context(|| format!("no {name} in {shown}"));
        Ok(GuestRun {
            boot: self.boots()?.pop().context("the VM is healthy but has not booted")?,
            main_pid: self.main_pid()?.context("the VM is healthy but has no process")?,
            epoch: number("epoch")?,
            generation: number("runningGeneration")?,
        })
    }

    /// Waits until none of the VM's units is loaded.
    pub(super) fn await_no_unit(self) -> anyhow::Result<()> {
        let pattern = format!("blixard-vm-default-{}-*", self.escaped_name());
        wait::until(&format!("the units of {} to be unloaded", self.name), LIMIT, || {
            let list = ["systemctl", "list-units", "--all", "--plain", "--no-legend", &pattern];
            let units = self.host.run_ok(&list)?;
            Ok(if units.trim().is_empty() { Seen::Done(()) } else { Seen::Instead(units) })
        })
    }
}

/// Returns a field of a JSON object, or `null`.
pub(super) fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    object.get(name).unwrap_or(&Value::Null)
}

/// Waits until a guest has restarted and returns the new run.
pub(super) fn await_new_run(guest: Guest<'_>, before: &GuestRun, boots: usize) -> anyhow::Result<GuestRun> {
    guest.await_boot_after(boots)?;
    let run = guest.healthy()?;
    ensure!(run.boot != before.boot && run.main_pid != before.main_pid, "{run:?} is not a new run");
    Ok(run)
}
