//! A VM is built on one node and runs on another, which fetches its closure.

use anyhow::ensure;

use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, start_cluster};

/// Counts derivations, which evaluations and builds leave in the store.
const DERIVATIONS: &str = "find /nix/store -maxdepth 1 -name '*.drv' | wc -l";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let [builder, host] = &start_cluster(context, [Kind::Builds, Kind::Runs])?;

    let before = host.shell(DERIVATIONS)?;
    // A read-only store, as on NixOS. The importer has its own mount namespace.
    host.shell("mount --bind /nix/store /nix/store; mount -o remount,bind,ro /nix/store")?;

    fixture::deploy(builder, Fixture::Guests)?;
    for vm in ["hello", "world"] {
        let shown = builder.run_ok(&["blixard", "vm", "show", "-o", "json", vm])?;
        ensure!(shown.contains("\"status\": \"healthy\""), "{vm} is not healthy: {shown}");
        ensure!(shown.contains(&format!("\"{}\"", host.name())), "{vm} runs on another host: {shown}");
    }
    has_fetched(host)?;
    let written = host.run(&["touch", "/nix/store/written"])?;
    ensure!(!written.status.success(), "the store is writable outside the importer");
    let after = host.shell(DERIVATIONS)?;
    ensure!(after == before, "the host has new derivations: {before} before, {after} after");
    ensure!(evaluations(host)? == "0", "the host ran an evaluation");
    next_generation_is_prefetched(builder, host)?;
    // Positive control: the builder's evaluations must be visible.
    ensure!(evaluations(builder)? != "0", "the builder's evaluation is not in its journal");
    host.run_ok(&["nix-store", "--verify", "--check-contents"]).map(drop)
}

/// A guest's downtime covers a stop and a start, but not the transfer.
fn next_generation_is_prefetched(builder: &Host, host: &Host) -> anyhow::Result<()> {
    let flake = fixture::deploy(builder, Fixture::Sleepers(1))?;
    builder.write(&format!("{flake}/changed.nix"), "[ 1 ]\n", 0o644)?;
    let printed = builder.run(&["blixard", "deploy", &flake])?;
    ensure!(printed.status.success(), printed.unexpected("failed"));
    ensure!(printed.stderr.contains(&format!("fetching on {}", host.name())), "{}", printed.stderr);
    let journal = host.journal("blixardd")?;
    let of_vm = |line: &&str| line.contains("vm=default/sleeper-1 ");
    let lines: Vec<&str> = journal.lines().filter(of_vm).collect();
    let at = |text: &str| lines.iter().rposition(|line| line.contains(text));
    let (ready, stopped, started) = (at("prefetched closure"), at("stopped VM"), at("started VM"));
    ensure!(
        ready.is_some() && ready < stopped && stopped < started,
        "expected prefetch, stop, start: {lines:#?}"
    );
    let fetched = at(" fetched closure");
    ensure!(fetched < ready, "the closure was fetched after the VM stopped: {lines:#?}");
    Ok(())
}

/// Counts journal lines that mention a sandbox unit.
fn evaluations(host: &Host) -> anyhow::Result<String> {
    let count = host.shell("journalctl --no-pager | grep --count blixard-confined || true")?;
    Ok(count.trim().to_owned())
}

/// Checks that both runners were fetched, are valid and have a GC root.
fn has_fetched(host: &Host) -> anyhow::Result<()> {
    for vm in ["hello", "world"] {
        host.check_fetched(vm)?;
        let root = format!("readlink /nix/var/nix/gcroots/blixard/vms/default/{vm}/1");
        let path = host.shell(&root)?;
        host.run_ok(&["nix-store", "--check-validity", path.trim()])?;
    }
    Ok(())
}
