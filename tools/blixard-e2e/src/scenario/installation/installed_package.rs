//! The Debian package on a fresh host: install, deploy, upgrade, remove, reinstall and purge.

use anyhow::{Context as _, ensure};

use super::{deploy_with_profile, move_nix_to_profile};
use crate::Workspace;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::package::{self, Profile};
use crate::scenario::Context;
use crate::scenario::guest::Guest;

const PACKAGE: &str = "/root/blixard.deb";
const CONFIG: &str = "/etc/blixard/blixardd.toml";
/// With the same version installed, dpkg runs the same steps as for a newer one.
const INSTALL: [&str; 3] = ["dpkg", "--install", PACKAGE];

const DOCUMENTATION: [&str; 8] = [
    "/usr/share/man/man1/blixard.1.gz",
    "/usr/share/man/man1/blixard-deploy.1.gz",
    "/usr/share/bash-completion/completions/blixard",
    "/usr/share/fish/vendor_completions.d/blixard.fish",
    "/usr/share/zsh/vendor-completions/_blixard",
    "/usr/share/blixard/alerts.yml",
    "/usr/share/blixard/grafana-dashboard.json",
    "/usr/share/doc/blixard/blixardd.toml",
];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let file = package::build(&Workspace::here()?, Profile::Debug, &mut |line| println!("{line}"))?;
    let host = &context.host()?;
    host.copy_in(&file, PACKAGE, 0o644)?;
    install(host).context("first installation")?;

    host.run_ok(&["blixard", "deploy", &format!("{}#hello", fixture::prepare(host, Fixture::Guests)?)])?;
    let hello = Guest { host, name: "hello" };
    hello.await_boot_after(0)?;
    upgrade_keeps_the_guest(hello).context("upgrade")?;
    invalid_configuration_keeps_the_daemon(host).context("upgrade with an invalid configuration")?;
    removal_shuts_the_guest_down(hello).context("removal")?;

    // The packaged unit finds this Nix without any configuration.
    move_nix_to_profile(host)?;
    host.run_ok(&INSTALL)?;
    hello.await_boot_after(1).context("reinstallation")?;
    deploy_with_profile(host, &fixture::prepare(host, Fixture::Sleepers(1))?)?;
    purge_keeps_the_data(host).context("purge")
}

fn install(host: &Host) -> anyhow::Result<()> {
    // The image has this group, which a fresh machine lacks.
    host.run_ok(&["groupdel", "blixard"])?;
    host.run_ok(&INSTALL)?;
    for unit in ["blixardd", "blixard-drain"] {
        host.shell(&format!("systemctl is-enabled {unit}; systemctl is-active {unit}"))?;
    }
    host.shell("systemd-analyze verify /usr/lib/systemd/system/blixard*.service")?;
    for file in DOCUMENTATION {
        host.run_ok(&["test", "-s", file])?;
    }
    let group = host.run_ok(&["id", "--group", "--name", "microvm"])?;
    ensure!(group.trim() == "kvm", "the user microvm has the group {group}");
    host.shell("useradd --groups blixard operator1; runuser --user operator1 -- blixard status").map(drop)
}

fn upgrade_keeps_the_guest(guest: Guest<'_>) -> anyhow::Result<()> {
    let host = guest.host;
    host.shell(&format!("echo '# edited' >> {CONFIG}"))?;
    let (before, daemon, lease) =
        (guest.healthy()?, host.main_pid("blixardd")?, host.main_pid("blixard-lease")?);
    host.run_ok(&INSTALL)?;
    ensure!(host.main_pid("blixardd")? != daemon, "the old daemon still runs");
    ensure!(host.main_pid("blixard-lease")? == lease, "the lease watchdog was restarted");
    let after = guest.healthy()?;
    ensure!(after == before, "the guest was restarted: {before:?} before, {after:?} after");
    host.run_ok(&["grep", "# edited", CONFIG]).map(drop)
}

fn invalid_configuration_keeps_the_daemon(host: &Host) -> anyhow::Result<()> {
    let daemon = host.main_pid("blixardd")?;
    host.write(CONFIG, "[cluster]\nadvertize = \"n1:7440\"\n", 0o644)?;
    host.run(&INSTALL)?.refused_with("advertize")?;
    ensure!(host.main_pid("blixardd")? == daemon, "the daemon was stopped");
    host.write(CONFIG, "", 0o644)?;
    host.run_ok(&["dpkg", "--configure", "blixard"]).map(drop)
}

fn removal_shuts_the_guest_down(guest: Guest<'_>) -> anyhow::Result<()> {
    let host = guest.host;
    host.run_ok(&["dpkg", "--remove", "blixard"])?;
    let console = host.journal(&guest.unit())?;
    ensure!(console.contains("blixard-guest hello down"), "the guest did not shut down: {console}");
    nothing_runs(host)
}

fn purge_keeps_the_data(host: &Host) -> anyhow::Result<()> {
    host.run_ok(&["dpkg", "--purge", "blixard"])?;
    nothing_runs(host)?;
    let left = host.shell("find /etc -name 'blixard*'")?;
    ensure!(left.is_empty(), "files are left: {left}");
    host.run_ok(&["test", "-s", "/var/lib/blixard/log"]).map(drop)
}

fn nothing_runs(host: &Host) -> anyhow::Result<()> {
    let units = host.shell("systemctl list-units --state=running --plain --no-legend 'blixard*.service'")?;
    ensure!(units.is_empty(), "units still run: {units}");
    Ok(())
}
