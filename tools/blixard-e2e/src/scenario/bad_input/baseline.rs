//! A snapshot of the host state that a rejected command must not change.

use std::time::Duration;

use anyhow::Context as _;
use serde_json::Value;

use crate::host::Host;
use crate::wait::{self, Seen};

/// The roots of a rejected deployment are released in the background.
const SETTLE_LIMIT: Duration = Duration::from_mins(1);

/// The VMs with their generations, processes and GC roots.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::scenario) struct Baseline {
    vms: String,
    units: String,
    roots: String,
}

impl Baseline {
    /// Takes a snapshot, after waiting for the roots of earlier commands to be released.
    pub(in crate::scenario) fn of(host: &Host) -> anyhow::Result<Self> {
        wait::until("unused GC roots to be removed", SETTLE_LIMIT, || {
            let json = host.run_ok(&["blixard", "vm", "list", "-o", "json"])?;
            let list: Value =
                serde_json::from_str(&json).context("`vm list -o json` printed invalid JSON")?;
            let vms = list.get("vms").context("`vm list -o json` has no key `vms`")?;
            let now = Self { vms: vms.to_string(), ..Self::without_daemon(host)? };
            let left = leftovers(&now.roots, vms).join(" ");
            Ok(if left.is_empty() { Seen::Done(now) } else { Seen::Instead(left) })
        })
    }

    /// Takes the part of a snapshot that does not need the daemon.
    pub(in crate::scenario) fn without_daemon(host: &Host) -> anyhow::Result<Self> {
        let units = host.shell(
            "for unit in $(systemctl list-units --all --plain --no-legend 'blixard-vm-*' | cut -d' ' -f1); do \
               systemctl show --property=Id,MainPID,NRestarts,ActiveState \"$unit\"; done",
        )?;
        let roots = host.look("find /nix/var/nix/gcroots/blixard -mindepth 1 -printf '%P/\\n' | sort")?;
        Ok(Self { vms: String::new(), units, roots })
    }

    /// Checks that the host is unchanged.
    pub(in crate::scenario) fn is_kept(&self, host: &Host) -> anyhow::Result<()> {
        wait::until("the host to return to its earlier state", SETTLE_LIMIT, || {
            let now = Self::of(host)?;
            Ok(if now == *self { Seen::Done(()) } else { Seen::Instead(format!("{now:#?}, not {self:#?}")) })
        })
    }

    /// Checks that the same processes are running.
    pub(in crate::scenario) fn runs_on(&self, host: &Host) -> anyhow::Result<()> {
        let now = Self::without_daemon(host)?.units;
        anyhow::ensure!(now == self.units, "the VM units changed: {now}\nexpected {}", self.units);
        Ok(())
    }
}

/// Returns the daemon's roots and root directories, each ending in `/`, that no generation of these VMs needs.
fn leftovers<'r>(roots: &'r str, vms: &Value) -> Vec<&'r str> {
    let mut needed = Vec::new();
    for vm in vms.as_array().into_iter().flatten() {
        let name = vm["vm"].as_str().unwrap_or_default();
        for generation in vm["generations"].as_array().into_iter().flatten() {
            needed.push(format!("vms/{name}/{}/", generation["number"]));
            needed.push(format!("builds/{}/{name}/", generation["deployment"].as_str().unwrap_or_default()));
        }
    }
    let ours = |root: &&str| matches!(root.split('/').next(), Some("builds" | "uploads" | "vms"));
    roots.lines().filter(ours).filter(|root| !needed.iter().any(|needed| needed.starts_with(root))).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn unneeded_build_upload_and_vm_roots_are_leftovers() {
        let vms = serde_json::json!([{ "vm": "t/a", "generations": [{ "number": 1, "deployment": "d" }] }]);
        let roots = "builds/\nbuilds/d/t/a/\nbuilds/e/\nuploads/\nvms/t/\nvms/t/a/1/\nvms/t/b/\nvms-of-mine/";
        assert_eq!(super::leftovers(roots, &vms), ["builds/e/", "uploads/", "vms/t/b/"]);
    }
}
