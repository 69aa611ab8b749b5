//! The first steps of a user: one machine, one flake, `blixard deploy`.

mod progress;

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::guest::Guest;
use super::{Context, accounts};
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::wait::{self, Seen};

const GUEST_LIMIT: Duration = Duration::from_mins(5);
const SETTLE_LIMIT: Duration = Duration::from_mins(2);
const HELLO_UNIT: &str = "blixard-vm-default-hello-run.service";
/// Maximum exposure level of `systemd-analyze security`, in tenths: 4.0 out of 10.
const EXPOSURE: &str = "--threshold=40";
const ROOTS: &str = "/nix/var/nix/gcroots/blixard";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    host.install_blixard(&context.binaries()?)?;
    host.run_ok(&["blixard", "status"])?;
    // The remaining exposure is justified in the NixOS module.
    host.run_ok(&["systemd-analyze", "security", "--no-pager", EXPOSURE, "blixardd.service"])?;

    let guests = fixture::prepare(host, Fixture::Guests)?;
    host.run_ok(&["blixard", "deploy", &guests])?;
    both_run_and_are_listed(host)?;
    unit_and_root_exist(host)?;
    let [hello, world] = ["hello", "world"].map(|name| Guest { host, name });
    accounts::check_isolated(&[hello, world])?;
    let first_boot = boot_of(host, "hello", &[])?;
    boot_of(host, "world", &[])?;

    stop_keeps_it_in_the_list(host)?;
    host.run_ok(&["blixard", "vm", "start", "hello"])?;
    await_state(host, "hello", "healthy")?;
    boot_of(host, "hello", &[&first_boot]).context("waiting for a new boot after `vm start`")?;

    delete_leaves_nothing(host)?;
    accounts::await_account_count(host, 1)?;
    accounts::check_unresolvable_account(world)?;
    invalid_flake_is_rejected(host, Fixture::FailingBuild, "broken")?;
    invalid_flake_is_rejected(host, Fixture::EvaluationError, "the fixture throws on purpose")?;
    invalid_flake_is_rejected(host, Fixture::Empty, "microvms")?;
    await_state(host, "world", "healthy").context("after the rejected flakes")?;
    removed_vm_needs_prune(host, &guests)?;
    progress::check(host)
}

fn removed_vm_needs_prune(host: &Host, flake: &str) -> anyhow::Result<()> {
    host.shell(&format!("sed -i '/microvms.world/d' {flake}/flake.nix"))?;
    let deploy = |options: &[&str]| {
        let output = host.run(&[&["blixard", "deploy", flake], options].concat())?;
        ensure!(output.status.success(), "{}", output.unexpected("failed"));
        anyhow::Ok(output.stdout + &output.stderr)
    };
    let printed = deploy(&[])?;
    let left = "default/world: removed from the flake, kept";
    ensure!(printed.contains(left), "the output lacks {left:?}: {printed}");
    let planned = deploy(&["--prune", "--dry-run"])?;
    ensure!(planned.contains("default/world: removed from the flake, deleted once"), "{planned}");
    await_state(host, "world", "healthy").context("after the dry run")?;
    deploy(&["--prune"])?;
    wait::until("world to leave the list", SETTLE_LIMIT, || {
        Ok(match listed(host, "world")? {
            Some(line) => Seen::Instead(line),
            None => Seen::Done(()),
        })
    })?;
    await_state(host, "hello", "healthy")
}

fn both_run_and_are_listed(host: &Host) -> anyhow::Result<()> {
    await_state(host, "hello", "healthy")?;
    await_state(host, "world", "healthy")?;
    let json = host.run_ok(&["blixard", "vm", "list", "-o", "json"])?;
    let list: serde_json::Value = serde_json::from_str(&json)
        .with_context(|| format!("`vm list -o json` printed invalid JSON: {json}"))?;
    let text = list.to_string();
    ensure!(text.contains("hello") && text.contains("world"), "a VM is missing from the JSON: {text}");
    Ok(())
}

fn unit_and_root_exist(host: &Host) -> anyhow::Result<()> {
    let show = |property: &str| {
        let property = format!("--property={property}");
        let value = host.run_ok(&["systemctl", "show", "--value", &property, HELLO_UNIT])?;
        anyhow::Ok(value.trim().to_owned())
    };
    ensure!(show("ActiveState")? == "active", "{HELLO_UNIT} is {}", show("ActiveState")?);
    ensure!(show("Slice")? == "blixard-default.slice", "{HELLO_UNIT} is in {}", show("Slice")?);
    ensure!(!roots_of_hello(host)?.is_empty(), "no GC root for hello below {ROOTS}");
    Ok(())
}

fn stop_keeps_it_in_the_list(host: &Host) -> anyhow::Result<()> {
    host.run_ok(&["blixard", "vm", "stop", "hello"])?;
    await_state(host, "hello", "stopped")?;
    await_no_unit(host)?;
    await_state(host, "world", "healthy").context("after stopping the other VM")
}

fn delete_leaves_nothing(host: &Host) -> anyhow::Result<()> {
    host.run_ok(&["blixard", "vm", "delete", "hello"])?;
    await_no_unit(host)?;
    wait::until("the roots of hello to be removed", SETTLE_LIMIT, || {
        let roots = roots_of_hello(host)?;
        Ok(if roots.is_empty() { Seen::Done(()) } else { Seen::Instead(roots) })
    })?;
    wait::until("hello to leave the list", SETTLE_LIMIT, || {
        Ok(match listed(host, "hello")? {
            Some(line) => Seen::Instead(line),
            None => Seen::Done(()),
        })
    })
}

/// Checks that the deployment fails with exactly one error, which names the cause.
fn invalid_flake_is_rejected(host: &Host, fixture: Fixture, cause: &str) -> anyhow::Result<()> {
    let flake = fixture::prepare(host, fixture)?;
    let output = host.run(&["blixard", "deploy", &flake])?;
    let all = output.unexpected("printed the wrong error");
    let stderr = output.refused()?;
    let errors = stderr.to_lowercase().lines().filter(|line| line.starts_with("error")).count();
    ensure!(errors == 1, "{errors} error lines instead of one: {all}");
    ensure!(stderr.contains(cause), "the cause, {cause:?}, is not named: {all}");
    Ok(())
}

/// Waits for a boot line on the console whose boot ID is not in `known`, and returns that ID.
fn boot_of(host: &Host, vm: &str, known: &[&str]) -> anyhow::Result<String> {
    let printed = format!("blixard-guest {vm} generation 1 boot ");
    wait::until(&format!("{vm} to boot"), GUEST_LIMIT, || {
        let log = host.run_ok(&["blixard", "vm", "logs", vm])?;
        let boots = log.lines().filter_map(|line| line.split_once(&printed));
        let fresh = boots.map(|(_, boot)| boot.trim()).find(|boot| !known.contains(boot));
        Ok(match fresh {
            Some(boot) => Seen::Done(boot.to_owned()),
            None => Seen::Instead(log),
        })
    })
}

fn listed(host: &Host, vm: &str) -> anyhow::Result<Option<String>> {
    let list = host.run_ok(&["blixard", "vm", "list"])?;
    let names =
        |line: &str| line.split_whitespace().any(|word| word == vm || word == format!("default/{vm}"));
    Ok(list.lines().find(|line| names(line)).map(str::to_owned))
}

fn await_state(host: &Host, vm: &str, state: &str) -> anyhow::Result<()> {
    wait::until(&format!("`vm list` to show {vm} {state}"), SETTLE_LIMIT, || {
        Ok(match listed(host, vm)? {
            Some(line) if line.to_lowercase().split_whitespace().any(|word| word == state) => Seen::Done(()),
            Some(line) => Seen::Instead(line),
            None => Seen::Instead(format!("no {vm}")),
        })
    })
}

fn await_no_unit(host: &Host) -> anyhow::Result<()> {
    wait::until(&format!("{HELLO_UNIT} to be unloaded"), SETTLE_LIMIT, || {
        let units =
            host.run_ok(&["systemctl", "list-units", "--all", "--plain", "--no-legend", HELLO_UNIT])?;
        Ok(if units.trim().is_empty() { Seen::Done(()) } else { Seen::Instead(units) })
    })
}

fn roots_of_hello(host: &Host) -> anyhow::Result<String> {
    host.look(&format!("if [ -d {ROOTS} ]; then find {ROOTS} -lname '*-microvm-hello*'; fi"))
}
