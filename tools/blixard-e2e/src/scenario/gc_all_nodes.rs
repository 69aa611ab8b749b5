//! `blixard gc` in a cluster: every store is collected, and unreachable nodes are reported.

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::Context;
use super::cluster::{Kind, await_voters, bootstrap_config, join};
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::process::Output;

const GENERATIONS: usize = 3;
/// Counts a host's GC roots for VMs and builds.
const KEPT: &str = "{ find /nix/var/nix/gcroots/blixard/vms /nix/var/nix/gcroots/blixard/builds -type l \
    2>/dev/null || true; } | wc -l";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [builder, runner, witness] = context.test_cluster(3)?.hosts() else {
        anyhow::bail!("expected three hosts")
    };
    let (builder, runner, witness) = (builder.clone(), runner.clone(), witness.clone());
    builder.install_blixard_with(&binaries, &bootstrap_config(&builder, Kind::Builds))?;
    builder.run_ok(&["blixard", "cluster", "init"])?;
    join(&runner, &binaries, &builder, Kind::Runs)?;
    join(&witness, &binaries, &builder, Kind::Witness)?;
    await_voters(&builder, 3)?;
    for generation in 1..=GENERATIONS {
        let flake = fixture::prepare(&builder, Fixture::Sleepers(1))?;
        builder.shell(&format!("sed -i 's/\"microvm-/\"microvm-v{generation}-/' {flake}/flake.nix"))?;
        builder.run_ok(&["blixard", "deploy", &flake])?;
    }
    let all = [&builder, &runner, &witness];
    let garbage = all.map(leftovers).into_iter().collect::<anyhow::Result<Vec<_>>>()?;

    dry_run_lists_every_store(&builder, &all)?;
    ensure!(all.iter().zip(&garbage).all(|(host, path)| is_valid(host, path)), "a dry run removed a path");
    collects_only_named_node(&builder, &runner, &garbage)?;
    everywhere(&witness, &all, &garbage)?;
    unreachable_node_is_reported(&builder, &runner, &witness)
}

fn dry_run_lists_every_store(queried: &Host, all: &[&Host]) -> anyhow::Result<()> {
    let output = collect(queried, &["--dry-run", "--keep", "1"])?;
    let preview = json(&output)?;
    ensure!(output.status.success() && list(&preview, "forgotten").len() == GENERATIONS - 1, "{preview}");
    for host in all {
        let store = store(&preview, host)?;
        ensure!(
            number(&store, "paths") > 0 && number(&store, "bytes") > 0,
            "the dry run found no garbage: {preview}"
        );
    }
    let sum: u64 = list(&preview, "stores").iter().map(|store| number(store, "bytes")).sum();
    ensure!(number(&preview, "bytes") == sum, "{preview}");
    Ok(())
}

fn collects_only_named_node(queried: &Host, named: &Host, garbage: &[String]) -> anyhow::Result<()> {
    let [on_asked, on_named, _] = garbage else { anyhow::bail!("expected three paths") };
    let output = collect(queried, &["--node", named.name()])?;
    let collected = json(&output)?;
    ensure!(output.status.success() && list(&collected, "stores").len() == 1, "{collected}");
    ensure!(!is_valid(named, on_named), "garbage was not collected: {collected}");
    ensure!(is_valid(queried, on_asked), "another node's store was collected: {collected}");
    let unknown = queried.run(&["blixard", "gc", "--node", "missing"])?;
    ensure!(
        unknown.status.code() == Some(5),
        "{}",
        unknown.unexpected("should have rejected the unknown node")
    );
    ensure!(unknown.stderr.contains("blixard node list"), "{}", unknown.stderr);
    queried.run_ok(&["blixard", "gc", "--dry-run", "--node", "1"]).context("selecting a node by its ID")?;
    Ok(())
}

/// Runs `gc` on the node that neither builds nor runs VMs.
fn everywhere(queried: &Host, all: &[&Host; 3], garbage: &[String]) -> anyhow::Result<()> {
    let [builder, runner, _] = all;
    for host in [builder, runner] {
        let before = host.shell(KEPT)?;
        ensure!(before.trim() == GENERATIONS.to_string(), "{} roots on {}", before.trim(), host.name());
    }
    let output = collect(queried, &["--keep", "1"])?;
    ensure!(output.status.success(), "{}", output.unexpected("failed"));
    for (host, path) in all.iter().zip(garbage) {
        ensure!(!is_valid(host, path), "garbage is left on {}: {}", host.name(), output.stdout);
    }
    for host in [builder, runner] {
        let kept = host.shell(KEPT)?;
        ensure!(kept.trim() == "1", "{} roots are left on {}", kept.trim(), host.name());
        let runners = host.shell("ls -d /nix/store/*-microvm-v*-sleeper-1 | wc -l")?;
        ensure!(runners.trim() == "1", "{} runners are left on {}", runners.trim(), host.name());
    }
    let list = builder.run_ok(&["blixard", "vm", "list"])?;
    ensure!(list.contains("healthy"), "the VM is no longer healthy: {list}");
    Ok(())
}

fn unreachable_node_is_reported(queried: &Host, other: &Host, gone: &Host) -> anyhow::Result<()> {
    let garbage = [leftovers(queried)?, leftovers(other)?];
    gone.kill()?;
    let output = queried.run(&["blixard", "gc"])?;
    let printed = output.unexpected("should have named the unreachable node");
    ensure!(output.status.code() == Some(3), "{:?}: {printed}", output.status.code());
    ensure!(output.stderr.contains(&format!("garbage collection failed on {}", gone.name())), "{printed}");
    ensure!(
        output.stdout.lines().any(|line| line.starts_with(gone.name()) && line.contains(" - ")),
        "{printed}"
    );
    for (host, path) in [queried, other].into_iter().zip(&garbage) {
        ensure!(!is_valid(host, path), "garbage is left on {}: {printed}", host.name());
    }
    Ok(())
}

/// Adds an unreferenced path to the store.
fn leftovers(host: &Host) -> anyhow::Result<String> {
    Ok(host.shell("date +%s%N > /tmp/garbage; nix-store --add /tmp/garbage")?.trim().to_owned())
}

fn collect(host: &Host, options: &[&str]) -> anyhow::Result<Output> {
    host.run(&[&["blixard", "gc", "-o", "json"], options].concat())
}

fn json(output: &Output) -> anyhow::Result<Value> {
    serde_json::from_str(&output.stdout)
        .with_context(|| output.unexpected("printed invalid JSON").to_string())
}

fn list(value: &Value, key: &str) -> Vec<Value> {
    value.get(key).and_then(Value::as_array).cloned().unwrap_or_default()
}

fn number(value: &Value, key: &str) -> u64 {
    value.get(key).and_then(Value::as_u64).unwrap_or_default()
}

fn store(collected: &Value, host: &Host) -> anyhow::Result<Value> {
    let named = |store: &Value| store.get("node").and_then(Value::as_str) == Some(host.name());
    let stores = list(collected, "stores");
    stores.into_iter().find(named).with_context(|| format!("no store of {}: {collected}", host.name()))
}

fn is_valid(host: &Host, path: &str) -> bool {
    host.run(&["nix-store", "--check-validity", path]).is_ok_and(|output| output.status.success())
}
