//! Shared checks that each VM runs under its own account and cannot read another VM's files.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;

use super::guest::Guest;
use crate::host::Host;
use crate::wait::{self, Seen};

/// The directory of user records.
const RECORDS: &str = "/run/userdb";
const NSSWITCH: &str = "/etc/nsswitch.conf";
const LIMIT: Duration = Duration::from_mins(2);
/// Maximum exposure level of `systemd-analyze security`, in tenths: 3.0 out of 10.
const EXPOSURE: &str = "--threshold=30";

/// Checks that the running guests have different users and cannot read each other's files.
pub(super) fn check_isolated(guests: &[Guest<'_>]) -> anyhow::Result<()> {
    let users = guests.iter().map(|guest| user_of(*guest)).collect::<anyhow::Result<Vec<_>>>()?;
    let different: BTreeSet<_> = users.iter().collect();
    ensure!(
        different.len() == guests.len() && !users.contains(&"0".to_owned()),
        "expected distinct non-root users, got {users:?}"
    );
    for owner in guests {
        let (host, name) = (owner.host, owner.name);
        let disk = format!("/var/lib/blixard/vms/default/{name}/disk.img");
        // World-readable, so that only the directory protects it.
        host.run_ok(&["install", "-m", "644", "/dev/null", &disk])?;
        for path in [disk.clone(), format!("/run/blixard-vms/default/{name}/.")] {
            for (guest, user) in guests.iter().zip(&users) {
                let read = host.run(&as_user(user, ["test", "-r", path.as_str()]))?;
                let is_own = guest.name == name;
                ensure!(
                    read.status.success() == is_own,
                    "wrong read access of {} to {path}: {read:?}",
                    guest.name
                );
            }
        }
        host.run_ok(&["rm", &disk])?;
        // The remaining exposure is justified where the unit's settings are defined.
        host.run_ok(&["systemd-analyze", "security", "--no-pager", EXPOSURE, &owner.unit()])?;
    }
    Ok(())
}

fn as_user<'a>(user: &'a str, command: [&'a str; 3]) -> Vec<&'a str> {
    ["setpriv", "--reuid", user, "--regid", user, "--clear-groups"].into_iter().chain(command).collect()
}

/// Returns the hypervisor's UID.
fn user_of(guest: Guest<'_>) -> anyhow::Result<String> {
    let pid = guest.property("MainPID")?;
    // The main process is the console relay, and the hypervisor is its child.
    let uid = |selection| guest.host.run_ok(&["ps", "-o", "uid=", selection, &pid]);
    let (relay, hypervisor) = (uid("-p")?, uid("--ppid")?);
    ensure!(relay == hypervisor, "the relay has the UID {relay}, and the hypervisor {hypervisor}");
    Ok(hypervisor.trim().to_owned())
}

/// Checks that a VM does not start while its account is unresolvable, reports why, and starts once it resolves.
pub(super) fn check_unresolvable_account(guest: Guest<'_>) -> anyhow::Result<()> {
    let (host, boots) = (guest.host, guest.boots()?.len());
    let known = host.run_ok(&["cat", NSSWITCH])?;
    host.write(NSSWITCH, known.replace(" systemd", ""), 0o644)?;
    host.run_ok(&["blixard", "vm", "stop", guest.name])?;
    guest.await_no_unit()?;
    host.run_ok(&["blixard", "vm", "start", "--no-wait", guest.name])?;
    guest.await_reason("install libnss-systemd")?;
    guest.await_no_unit()?;
    host.write(NSSWITCH, known, 0o644)?;
    // Wait for the boot, or the guest would miss the shutdown request that follows.
    guest.await_boot_after(boots)?;
    guest.healthy().map(drop)
}

/// Waits until the host has exactly `count` per-VM accounts.
pub(super) fn await_account_count(host: &Host, count: usize) -> anyhow::Result<()> {
    wait::until("the accounts of deleted VMs to be removed", LIMIT, || {
        let listed = host.shell(&format!("ls {RECORDS}"))?;
        let known = listed
            .lines()
            .filter(|name| name.starts_with("blixard-vm-") && name.strip_suffix(".user").is_some());
        Ok(if known.count() == count { Seen::Done(()) } else { Seen::Instead(listed) })
    })
}
