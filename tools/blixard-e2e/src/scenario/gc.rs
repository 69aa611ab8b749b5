//! `blixard gc` on one node and in a cluster: which paths are kept or removed, and the dry run.

use anyhow::ensure;
use serde_json::Value;

use super::Context;
use super::cluster::{Kind, start_cluster};
use super::guest::field;
use crate::fixture::{self, Fixture};
use crate::host::Host;

const GENERATIONS: usize = 4;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    deploy_generations(host)?;
    let runners = runners(host)?;
    ensure!(runners.len() == GENERATIONS, "{} runners are rooted: {runners:?}", runners.len());
    let garbage = add_garbage(host)?;

    let theirs = root_of_a_user(host)?;

    let preview = host.json("gc --dry-run --keep 2")?;
    ensure!(list(&preview, "forgotten").len() == GENERATIONS - 2, "{preview}");
    let paths = |report: &Value| report.get("paths").and_then(Value::as_u64);
    ensure!(paths(&preview) >= Some(3), "the dry run found no garbage: {preview}");
    let keeping_all = host.json("gc --dry-run")?;
    ensure!(
        paths(&preview) > paths(&keeping_all),
        "the runners of dropped generations are not counted: {preview}, and without --keep {keeping_all}"
    );
    ensure!(runners.iter().all(|path| is_valid(host, path)), "a dry run removed a path");

    host.json("gc")?;
    ensure!(!is_valid(host, &garbage), "garbage was not collected");
    ensure!(runners.iter().all(|path| is_valid(host, path)), "a kept generation was collected");

    ensure!(is_valid(host, &theirs), "the target of a user's `result` link was collected");

    host.json("gc --keep 2")?;
    ensure!(is_valid(host, &theirs), "the first collection removed the user's root");
    let kept = self::runners(host)?;
    ensure!(kept.len() == 2, "{} runners are rooted: {kept:?}", kept.len());
    let gone = runners.iter().filter(|path| !is_valid(host, path)).count();
    ensure!(gone == GENERATIONS - 2, "{gone} runners are gone");
    let list = host.run_ok(&["blixard", "vm", "list"])?;
    ensure!(list.contains("healthy"), "the VM is no longer healthy: {list}");
    only_blixard_keeps_other_garbage(host, &kept)
}

fn only_blixard_keeps_other_garbage(host: &Host, runners: &[String]) -> anyhow::Result<()> {
    let garbage = add_garbage(host)?;
    let valid = || runners.iter().filter(|path| is_valid(host, path)).count();
    let preview = host.json("gc --only-blixard --keep 1 --dry-run")?;
    ensure!(valid() == 2, "a dry run removed a runner");
    let collected = host.json("gc --only-blixard --keep 1")?;
    ensure!(valid() == 1, "{} runners remain: {collected}", valid());
    ensure!(
        preview.get("paths") == collected.get("paths"),
        "the dry run differs: {preview}, then {collected}"
    );
    ensure!(is_valid(host, &garbage), "--only-blixard removed a path that Blixard did not add");
    Ok(())
}

/// Creates a `result` link like `nix build`, in a directory that the daemon's unit cannot see.
fn root_of_a_user(host: &Host) -> anyhow::Result<String> {
    let root = "echo kept > /tmp/kept; path=$(nix-store --add /tmp/kept); \
        nix-store --realise \"$path\" --add-root /root/result >/dev/null; echo \"$path\"";
    Ok(host.shell(root)?.trim().to_owned())
}

fn list<'a>(report: &'a Value, key: &str) -> &'a [Value] {
    field(report, key).as_array().map_or_default(Vec::as_slice)
}

/// Deploys a VM with a different runner each time.
fn deploy_generations(builder: &Host) -> anyhow::Result<()> {
    for generation in 1..=GENERATIONS {
        let flake = fixture::prepare(builder, Fixture::Sleepers(1))?;
        builder.shell(&format!("sed -i 's/\"microvm-/\"microvm-v{generation}-/' {flake}/flake.nix"))?;
        builder.run_ok(&["blixard", "deploy", &flake])?;
    }
    Ok(())
}

/// Adds an unreferenced path to the store.
fn add_garbage(host: &Host) -> anyhow::Result<String> {
    Ok(host.shell("date +%s%N > /tmp/garbage; nix-store --add /tmp/garbage")?.trim().to_owned())
}

fn is_valid(host: &Host, path: &str) -> bool {
    host.run(&["nix-store", "--check-validity", path]).is_ok_and(|output| output.status.success())
}

/// Returns the runners that have a GC root on this host.
fn runners(host: &Host) -> anyhow::Result<Vec<String>> {
    let listed = host.shell("find /nix/var/nix/gcroots/blixard/vms -type l -exec readlink {} + | sort -u")?;
    Ok(listed.lines().map(str::to_owned).collect())
}

pub(crate) fn all_nodes(context: &mut Context) -> anyhow::Result<()> {
    let hosts = start_cluster(context, [Kind::Builds, Kind::Runs, Kind::Witness])?;
    let [builder, runner, witness] = &hosts;
    deploy_generations(builder)?;
    let garbage = hosts.iter().map(add_garbage).collect::<anyhow::Result<Vec<_>>>()?;
    let has_garbage =
        || hosts.iter().zip(&garbage).map(|(host, path)| is_valid(host, path)).collect::<Vec<_>>();

    let preview = builder.json("gc --dry-run --keep 1")?;
    let sizes: Vec<u64> =
        list(&preview, "stores").iter().filter_map(|store| field(store, "bytes").as_u64()).collect();
    ensure!(sizes.len() == hosts.len() && !sizes.contains(&0), "the dry run missed garbage: {preview}");
    ensure!(field(&preview, "bytes") == sizes.iter().sum::<u64>(), "{preview}");
    ensure!(has_garbage() == [true; 3], "a dry run removed a path");

    builder.run_ok(&["blixard", "gc", "--node", runner.name()])?;
    ensure!(has_garbage() == [true, false, true], "`--node` collected other stores than that of its node");

    witness.shell("blixard gc --keep 1")?;
    ensure!(has_garbage() == [false; 3], "garbage is left");
    for host in [builder, runner] {
        let left = host.shell("ls -d /nix/store/*-microvm-v*-sleeper-1")?;
        ensure!(left.lines().count() == 1, "{} has the runners {left}", host.name());
    }
    builder.shell("blixard vm list | grep -w healthy")?;
    unreachable_node_is_reported(builder, runner, witness)
}

fn unreachable_node_is_reported(queried: &Host, other: &Host, gone: &Host) -> anyhow::Result<()> {
    let garbage = [add_garbage(queried)?, add_garbage(other)?];
    gone.kill()?;
    let output = queried.run(&["blixard", "gc"])?;
    let printed = output.unexpected("should have named the unreachable node");
    ensure!(output.status.code() == Some(3), "{printed}");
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
