//! Resources of unassigned VMs are removed from a host, and foreign resources are kept.

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::Context;
use super::bad_input::Baseline;
use super::guest::Guest;
use crate::fixture::{self, Fixture};
use crate::host::Host;

const LIMIT: Duration = Duration::from_mins(2);
const ROOTS: &str = "/nix/var/nix/gcroots";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    let flake = fixture::prepare(host, Fixture::Guests)?;
    host.run_ok(&["blixard", "deploy", &format!("{flake}#hello")])?;
    Guest { host, name: "hello" }.await_boot_after(0)?;
    create_foreign_resources(host)?;
    let before = Baseline::of(host)?;

    // A running daemon learns of units from systemd, and polls for other resources.
    orphan(host, "ghost", 7)?;
    gone(host, "ghost").context("with a running daemon")?;
    before.is_kept(host).context("with a running daemon")?;
    check_foreign_resources(host)?;

    // A restarted daemon finds all orphans, including those without a unit.
    host.run_ok(&["systemctl", "stop", "blixardd"])?;
    orphan(host, "ghost", 8)?;
    orphan(host, "shade", 1)?;
    host.run_ok(&["systemctl", "stop", &unit("shade")])?;
    host.await_success(&format!("systemctl is-active {}", unit("ghost")))?;
    host.run_ok(&["systemctl", "start", "blixardd"])?;
    for name in ["ghost", "shade"] {
        gone(host, name).context("after a daemon restart")?;
    }
    before.runs_on(host)?;
    check_foreign_resources(host)?;

    // A run of an existing VM with an unknown epoch.
    host.run_ok(&["blixard", "vm", "stop", "hello"])?;
    orphan(host, "hello", 900)?;
    host.await_no_output(LIMIT, &list_resources("hello")).context("a run of another epoch")?;
    check_foreign_resources(host)
}

fn unit(name: &str) -> String {
    format!("blixard-vm-default-{name}-run.service")
}

/// Creates what a daemon leaves for a running VM: a unit, a marked tap and a GC root.
fn orphan(host: &Host, name: &str, epoch: u64) -> anyhow::Result<()> {
    host.shell(&format!(
        "mkdir -p {ROOTS}/blixard/vms/default/{name}
         ln -sfn \"$(readlink {ROOTS}/blixard/vms/default/hello/1)\" {ROOTS}/blixard/vms/default/{name}/9
         ip tuntap add {name} mode tap
         ip link set {name} alias blixard:default/{name}"
    ))?;
    let environment = [
        format!("--setenv=BLIXARD_VM=default/{name}"),
        "--setenv=BLIXARD_GENERATION=9".to_owned(),
        format!("--setenv=BLIXARD_EPOCH={epoch}"),
    ];
    let unit = format!("--unit={}", unit(name));
    // Do not wait for the start, which a running daemon may cancel.
    let mut argv = vec!["systemd-run", "--quiet", "--no-block", "--collect", &unit];
    argv.extend(environment.iter().map(String::as_str));
    let runner = format!("{ROOTS}/blixard/vms/default/hello/1/bin/microvm-run");
    argv.extend(["--slice=blixard-default.slice", "--property=Restart=always", &runner]);
    host.run_ok(&argv).map(drop)
}

fn gone(host: &Host, name: &str) -> anyhow::Result<()> {
    host.await_no_output(LIMIT, &list_resources(name))?;
    host.await_success(&format!("test ! -e {ROOTS}/blixard/vms/default/{name}")).map(drop)
}

/// A script that lists a VM's unit, cgroup and tap.
fn list_resources(name: &str) -> String {
    let unit = unit(name);
    format!(
        "systemctl list-units --all --plain --no-legend '{unit}'
         find /sys/fs/cgroup -name '{unit}' 2>/dev/null || true
         ip -oneline link show {name} 2>/dev/null || true"
    )
}

/// Creates foreign units, taps and roots that resemble Blixard's.
fn create_foreign_resources(host: &Host) -> anyhow::Result<()> {
    host.shell(&format!(
        "systemd-run --quiet --unit=foreign.service sleep infinity
         systemd-run --quiet --unit=blixard-vm-Not_A-Vm-run.service sleep infinity
         systemd-run --quiet --unit=blixard-vm-default-foreign.service sleep infinity
         ip tuntap add foreign0 mode tap
         ip tuntap add foreign1 mode tap
         ip link set foreign1 alias 'foreign:default/ghost'
         path=$(readlink {ROOTS}/blixard/vms/default/hello/1)
         ln -s \"$path\" {ROOTS}/foreign
         mkdir -p {ROOTS}/blixard/vms-of-mine
         ln -s \"$path\" {ROOTS}/blixard/vms-of-mine/1"
    ))
    .map(drop)
}

fn check_foreign_resources(host: &Host) -> anyhow::Result<()> {
    let kept = host.shell(&format!(
        "systemctl is-active foreign.service blixard-vm-Not_A-Vm-run.service blixard-vm-default-foreign.service
         ip -oneline link show foreign0 | wc -l
         ip -oneline link show foreign1 | wc -l
         find {ROOTS}/foreign {ROOTS}/blixard/vms-of-mine/1 -type l | wc -l"
    ))?;
    ensure!(kept == "active\nactive\nactive\n1\n1\n2\n", "foreign resources were removed: {kept}");
    Ok(())
}
