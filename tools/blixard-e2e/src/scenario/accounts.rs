//! What scenarios ask of vms' accounts: that each runs under its own, and that none may look at another's files.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;

use super::guest::Guest;
use crate::host::Host;
use crate::wait::{self, Seen};

/// Where the host knows the accounts of vms from.
const RECORDS: &str = "/run/userdb";
/// Whom the host asks for accounts.
const NSSWITCH: &str = "/etc/nsswitch.conf";
const LIMIT: Duration = Duration::from_mins(2);
/// Of ten, as systemd rates units; in tenths.
const EXPOSURE: &str = "--threshold=30";

/// Each of these, which run, is somebody else, and nobody reads what is another's.
pub(super) fn are_apart(guests: &[Guest<'_>]) -> anyhow::Result<()> {
    let users = guests.iter().map(|guest| user_of(*guest)).collect::<anyhow::Result<Vec<_>>>()?;
    let different: BTreeSet<_> = users.iter().collect();
    ensure!(different.len() == guests.len() && !users.contains(&"0".to_owned()), "they run under {users:?}");
    for owner in guests {
        let (host, name) = (owner.host, owner.name);
        let disk = format!("/var/lib/blixard/vms/default/{name}/disk.img");
        // Open to all, so that what closes it is the directory.
        host.run_ok(&["install", "-m", "644", "/dev/null", &disk])?;
        for path in [disk.clone(), format!("/run/blixard-vms/default/{name}/.")] {
            for (guest, user) in guests.iter().zip(&users) {
                let read = host.run(&as_user(user, ["test", "-r", path.as_str()]))?;
                let is_own = guest.name == name;
                ensure!(
                    read.status.success() == is_own,
                    "{} may or may not read {path}: {read:?}",
                    guest.name
                );
            }
        }
        host.run_ok(&["rm", &disk])?;
        // What is left open has its reason where the unit is written; nothing more is.
        host.run_ok(&["systemd-analyze", "security", "--no-pager", EXPOSURE, &owner.unit()])?;
    }
    Ok(())
}

fn as_user<'a>(user: &'a str, command: [&'a str; 3]) -> Vec<&'a str> {
    ["setpriv", "--reuid", user, "--regid", user, "--clear-groups"].into_iter().chain(command).collect()
}

/// The number of the user that the hypervisor runs under.
fn user_of(guest: Guest<'_>) -> anyhow::Result<String> {
    let pid = guest.property("MainPID")?;
    Ok(guest.host.run_ok(&["ps", "-o", "uid=", "-p", &pid])?.trim().to_owned())
}

/// A vm does not run as somebody else where the host does not find its account, says why, and runs when it does.
pub(super) fn are_missed(guest: Guest<'_>) -> anyhow::Result<()> {
    let (host, boots) = (guest.host, guest.boots()?.len());
    let known = host.run_ok(&["cat", NSSWITCH])?;
    host.write(NSSWITCH, known.replace(" systemd", ""), 0o644)?;
    host.run_ok(&["blixard", "vm", "stop", guest.name])?;
    guest.await_no_unit()?;
    host.run_ok(&["blixard", "vm", "start", "--no-wait", guest.name])?;
    guest.await_reason("install libnss-systemd")?;
    guest.await_no_unit()?;
    host.write(NSSWITCH, known, 0o644)?;
    // A guest hears nothing before it has booted, and this one is told to shut down soon.
    guest.await_boot_after(boots)?;
    guest.healthy().map(drop)
}

/// The host knows the accounts of these vms, and of no other.
pub(super) fn are_known_of(host: &Host, count: usize) -> anyhow::Result<()> {
    wait::until("the accounts of vms that are gone to go", LIMIT, || {
        let listed = host.shell(&format!("ls {RECORDS}"))?;
        let known = listed
            .lines()
            .filter(|name| name.starts_with("blixard-vm-") && name.strip_suffix(".user").is_some());
        Ok(if known.count() == count { Seen::Done(()) } else { Seen::Instead(listed) })
    })
}
