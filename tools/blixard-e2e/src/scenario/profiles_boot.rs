//! Deploys and boots the profiles in `vm-profiles/`. Memory, disks, interfaces, health checks and task results are
//! real. NixOS and the guests' services are stand-ins.

use anyhow::{Context as _, ensure};

use super::Context;
use super::guest::{Guest, field};
use crate::checkouts;
use crate::fixture::Fixture;
use crate::host::Host;

const FLAKE: &str = "/root/fixtures/profiles";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let (lib, microvm) = context.stand_in_sources()?;
    let host = &context.host()?;
    checkouts::make_account(host)?;
    host.shell("ip link add br0 type bridge; ip address add 10.78.0.1/24 dev br0; ip link set br0 up")?;
    host.install_blixard_with(&context.binaries()?, "[node]\nname = \"n1\"\n[host]\nbridge = \"br0\"\n")?;
    checkouts::prepare_fixture(host, &lib, &microvm, Fixture::Profiles)?;
    check_all_covered(host)?;

    minimal(Guest { host, name: "minimal" })?;
    web(Guest { host, name: "web" }, &["--retry", "5", "--retry-connrefused", "localhost:8080/healthz"])?;
    web(Guest { host, name: "bridged-web" }, &["http://10.78.0.2/healthz"])?;
    // A database's volume survives a restart, while a builder's store is recreated.
    with_a_volume(Guest { host, name: "database" }, "/var/lib/postgresql", 2)?;
    with_a_volume(Guest { host, name: "bridged-database" }, "/var/lib/postgresql", 2)?;
    with_a_volume(Guest { host, name: "builder" }, "/nix/.rw-store", 1)?;
    worker(Guest { host, name: "worker" })?;
    failing_worker(Guest { host, name: "broken" })
}

/// Checks that the fixture covers every profile. `lean` changes only how NixOS boots, so the NixOS tests cover it instead.
fn check_all_covered(host: &Host) -> anyhow::Result<()> {
    let names = |output: &str| {
        let output = format!("{FLAKE}#{output}");
        let names = r#"all: builtins.attrNames (removeAttrs all [ "lean" "broken" "bridged-web" "bridged-database" ])"#;
        host.run_ok(&["nix", "eval", "--json", &output, "--apply", names])
    };
    let (here, there) = (names("microvms")?, names("vmProfiles")?);
    ensure!(here == there, "the fixture has {here}, but the profiles are {there}");
    Ok(())
}

fn deploy(guest: Guest<'_>) -> anyhow::Result<()> {
    guest.host.run_ok(&["blixard", "deploy", &format!("{FLAKE}#{}", guest.name)])?;
    guest.await_boot_after(0)
}

/// Shuts the guest down gracefully and deletes it with its volumes.
fn remove(guest: Guest<'_>) -> anyhow::Result<()> {
    guest.host.run_ok(&["blixard", "vm", "stop", guest.name])?;
    ensure!(guest.shutdowns()? >= 1, "the guest was not shut down gracefully: {}", guest.console()?);
    guest.host.run_ok(&["blixard", "vm", "delete", "--volumes", "--confirm", guest.name]).map(drop)
}

fn minimal(guest: Guest<'_>) -> anyhow::Result<()> {
    deploy(guest)?;
    guest.healthy()?;
    remove(guest)
}

fn web(guest: Guest<'_>, request: &[&str]) -> anyhow::Result<()> {
    deploy(guest)?;
    guest.healthy()?;
    let printed = guest.host.run_ok(&[&["curl", "--silent", "--max-time", "60"], request].concat())?;
    ensure!(printed.trim() == "healthy", "unexpected response {printed}");
    remove(guest)
}

/// Checks that the volume is created and mounted, and that `runs` runs have seen it after a restart.
fn with_a_volume(guest: Guest<'_>, mount_point: &str, runs: usize) -> anyhow::Result<()> {
    deploy(guest)?;
    guest.healthy()?;
    let seen = |by: usize| format!("blixard-volume {mount_point} was seen by {by} runs");
    guest.check_printed(&seen(1), 1)?;
    guest.host.run_ok(&["blixard", "vm", "restart", guest.name])?;
    guest.await_boot_after(1)?;
    guest.healthy()?;
    let times = if runs == 1 { 2 } else { 1 };
    guest.check_printed(&seen(runs), times)?;
    remove(guest)
}

fn worker(guest: Guest<'_>) -> anyhow::Result<()> {
    guest.host.run_ok(&["blixard", "deploy", &format!("{FLAKE}#{}", guest.name)])?;
    let shown = guest.await_status("succeeded")?;
    guest.check_printed("the work is done", 1)?;
    let kind = field(&shown, "spec").get("kind").and_then(|kind| kind.as_str());
    ensure!(kind.context("the spec has no kind")? == "task", "{shown}");
    guest.host.run_ok(&["blixard", "vm", "delete", guest.name]).map(drop)
}

/// The guest reboots to signal failure. The task is retried up to its limit and then fails.
fn failing_worker(guest: Guest<'_>) -> anyhow::Result<()> {
    // The result is ignored: the task may or may not have failed before `deploy` returns.
    guest.host.run(&["blixard", "deploy", &format!("{FLAKE}#{}", guest.name)])?;
    guest.await_retries_exhausted()?;
    guest.check_printed("the work fails", 2)?;
    guest.host.run_ok(&["blixard", "vm", "delete", guest.name]).map(drop)
}
