//! The checks of `blixard doctor`.
//!
//! [`crate::machine::probe`] collects facts about this machine. The checks here and in [`cluster`] are pure functions of those facts.
//! A check fails if Blixard cannot work, and warns if it works with limits or the fact is unknown.

pub(super) mod cluster;

use std::io;

use blixard_api::view::{one_line, size};
use serde::Serialize;

use crate::machine::{Disk, Machine};

const SYSTEMD_MIN: u32 = 257;
/// The oldest supported Nix version, as (major, minor). It is the oldest whose flake metadata Blixard understands.
const NIX_MIN: (u32, u32) = (2, 18);
/// Minimum free disk space in bytes. Below this, even a small closure does not fit.
const FREE_BYTES_MIN: u64 = 1 << 30;
/// Free disk space in bytes that causes a warning. Below this, a few NixOS closures fill the disk.
const FREE_BYTES_LOW: u64 = 5 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Status {
    Ok,
    Warning,
    Failed,
    Skipped,
}

#[derive(Debug, Serialize)]
pub(crate) struct Check {
    pub(crate) name: &'static str,
    pub(crate) status: Status,
    pub(crate) detail: String,
    /// Advice on fixing the problem. Present if the check's result is a warning or a failure.
    pub(crate) fix: Option<String>,
}

impl Check {
    fn ok(name: &'static str, detail: &str) -> Self {
        Self { name, status: Status::Ok, detail: one_line(detail), fix: None }
    }

    fn warning(name: &'static str, detail: &str, fix: &str) -> Self {
        Self { status: Status::Warning, fix: Some(fix.to_owned()), ..Self::ok(name, detail) }
    }

    fn failed(name: &'static str, detail: &str, fix: &str) -> Self {
        Self { status: Status::Failed, ..Self::warning(name, detail, fix) }
    }
}

pub(super) fn check_machine(machine: &Machine, is_kvm_unnoticed: bool) -> Vec<Check> {
    let mut checks = vec![
        if is_kvm_unnoticed { unnoticed_kvm() } else { kvm(machine.kvm) },
        nix(machine.nix_version.as_deref(), machine.has_nix_daemon_socket),
        systemd(machine.systemd_version.as_deref()),
        cgroups(machine.cgroup_controllers.as_deref()),
    ];
    checks.extend(machine.disks.iter().map(disk));
    checks.push(clock(machine.clock_synchronized));
    checks
}

fn unnoticed_kvm() -> Check {
    Check::warning(
        "kvm",
        "/dev/kvm is usable, but was not when blixardd started",
        "run `systemctl restart blixardd`, which does not affect guests",
    )
}

/// Checks access to /dev/kvm. This check never fails, because servers and emulated guests need no KVM.
fn kvm(opened: Result<(), io::ErrorKind>) -> Check {
    match opened {
        Ok(()) => Check::ok("kvm", "/dev/kvm is usable"),
        Err(io::ErrorKind::PermissionDenied) => Check::warning(
            "kvm",
            "this user may not open /dev/kvm",
            "run `blixard doctor` as root to check it",
        ),
        Err(error) => Check::warning(
            "kvm",
            &format!("cannot open /dev/kvm ({error}), so VMs that require KVM cannot run here"),
            "enable virtualization in the firmware (nested virtualization in a VM), and load kvm_intel or kvm_amd",
        ),
    }
}

fn nix(version: Option<&str>, has_daemon_socket: bool) -> Check {
    let Some(text) = version.and_then(|text| text.lines().next()) else {
        return Check::failed("nix", "cannot run `nix`", "install Nix in multi-user mode, or add it to PATH");
    };
    // The version is the last word of output such as "nix (Nix) 2.26.3" or "nix (Determinate Nix 3.6.2) 2.29.0".
    let mut numbers = text.rsplit(' ').next().unwrap_or_default().split('.').map(leading_number);
    let (major, minor) = NIX_MIN;
    if numbers.next().flatten().zip(numbers.next().flatten()).is_some_and(|found| found < NIX_MIN) {
        let fix = format!("upgrade to Nix {major}.{minor} or newer");
        Check::failed("nix", &format!("{text} is too old"), &fix)
    } else if has_daemon_socket {
        Check::ok("nix", text)
    } else {
        let fix = "install Nix in multi-user mode, and run `systemctl enable --now nix-daemon.socket`";
        Check::failed("nix", "the Nix daemon's socket does not exist", fix)
    }
}

fn leading_number(text: &str) -> Option<u32> {
    text.split(|char: char| !char.is_ascii_digit()).next()?.parse().ok()
}

fn systemd(version: Option<&str>) -> Check {
    let fix =
        format!("use a distribution with systemd {SYSTEMD_MIN} or newer, such as NixOS 25.05 or Debian 13");
    // The version is the second word of output such as "systemd 257 (257.8-1)".
    match version.map(|text| text.split_whitespace().nth(1).and_then(leading_number)) {
        None => Check::failed("systemd", "systemd is not running", &fix),
        Some(None) => Check::warning("systemd", "cannot determine the version of systemd", &fix),
        Some(Some(found @ ..SYSTEMD_MIN)) => {
            Check::failed("systemd", &format!("systemd {found} is too old"), &fix)
        }
        Some(Some(found)) => Check::ok("systemd", &format!("systemd {found}")),
    }
}

fn cgroups(controllers: Option<&str>) -> Check {
    let Some(controllers) = controllers else {
        let fix = "boot with `systemd.unified_cgroup_hierarchy=1`";
        return Check::failed("cgroups", "cgroup v2 is not mounted at /sys/fs/cgroup", fix);
    };
    let is_missing = |name: &&str| !controllers.split_whitespace().any(|found| found == *name);
    let missing: Vec<&str> = ["cpu", "memory", "pids"].into_iter().filter(is_missing).collect();
    if missing.is_empty() {
        return Check::ok("cgroups", "cgroup v2 with the cpu, memory and pids controllers");
    }
    let detail = format!("limits are not enforced for missing cgroup controllers: {}", missing.join(", "));
    let fix = "remove `cgroup_disable=` from the kernel command line, or delegate the controllers";
    Check::warning("cgroups", &detail, fix)
}

/// The closure of a NixOS guest has more files than this.
const FREE_INODES_LOW: u64 = 10_000;

fn disk(disk: &Disk) -> Check {
    let path = disk.path.display();
    let Some(free) = disk.free_bytes else {
        let fix = format!("check `df {path}`");
        return Check::warning("disk", &format!("cannot read the free space of {path}"), &fix);
    };
    if let Some(inodes @ ..FREE_INODES_LOW) = disk.free_inodes {
        let fix = "delete files there, as with `blixard gc`";
        return Check::warning("disk", &format!("{inodes} inodes free for {path}"), fix);
    }
    let detail = format!("{} free for {path}", size(free));
    let fix = "free space with `blixard gc`, or enlarge the disk";
    match free {
        ..FREE_BYTES_MIN => Check::failed("disk", &detail, fix),
        FREE_BYTES_MIN..FREE_BYTES_LOW => Check::warning("disk", &detail, fix),
        FREE_BYTES_LOW.. => Check::ok("disk", &detail),
    }
}

fn clock(synchronized: Option<bool>) -> Check {
    let fix = "run systemd-timesyncd or chrony; certificates and join tokens depend on the time";
    match synchronized {
        Some(true) => Check::ok("clock", "the clock is synchronized"),
        Some(false) => Check::warning("clock", "the clock is not synchronized", fix),
        None => Check::warning("clock", "`timedatectl` cannot tell whether the clock is synchronized", fix),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::healthy_machine;

    #[test]
    fn healthy_machine_passes_every_check() {
        assert!(check_machine(&healthy_machine(), false).iter().all(|check| check.status == Status::Ok));
    }

    #[test]
    fn every_problem_has_status_and_fix() {
        let free = |free_bytes| disk(&Disk { path: "/".into(), free_bytes, free_inodes: None });
        let warnings = [
            disk(&Disk { path: "/".into(), free_bytes: Some(1 << 40), free_inodes: Some(0) }),
            kvm(Err(io::ErrorKind::NotFound)),
            kvm(Err(io::ErrorKind::PermissionDenied)),
            systemd(Some("")),
            cgroups(Some("cpuset memory pids")),
            free(Some(FREE_BYTES_MIN)),
            free(None),
            clock(Some(false)),
            clock(None),
        ];
        let failures = [
            nix(None, true),
            nix(Some("nix (Nix) 2.9.2"), true),
            nix(Some("nix (Nix) 2.26.3"), false),
            systemd(None),
            systemd(Some("systemd 256 (256.4)")),
            cgroups(None),
            free(Some(FREE_BYTES_MIN - 1)),
        ];
        for (checks, status) in [(&warnings[..], Status::Warning), (&failures[..], Status::Failed)] {
            for check in checks {
                assert!(check.status == status && check.fix.is_some(), "{check:?}");
            }
        }
    }

    #[test]
    fn nix_forks_and_prereleases_are_accepted() {
        for text in [
            "nix (Lix, like Nix) 2.91.1\nSystem type: x",
            "nix (Determinate Nix 3.6.2) 2.29.0",
            "nix (Nix) 2.35pre1",
        ] {
            assert_eq!(nix(Some(text), true).status, Status::Ok, "{text}");
        }
    }
}
