//! `blixard gc`: which paths are kept or removed, and the dry run.

use anyhow::{Context as _, ensure};

use super::Context;
use crate::fixture::{self, Fixture};
use crate::host::Host;

const GENERATIONS: usize = 4;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    host.install_blixard(&context.binaries()?)?;
    for generation in 1..=GENERATIONS {
        let flake = fixture::prepare(host, Fixture::Sleepers(1))?;
        // A different runner each time.
        host.shell(&format!("sed -i 's/\"microvm-/\"microvm-v{generation}-/' {flake}/flake.nix"))?;
        host.run_ok(&["blixard", "deploy", &flake])?;
    }
    let runners = runners(host)?;
    ensure!(runners.len() == GENERATIONS, "{} runners are rooted: {runners:?}", runners.len());
    let garbage = host.shell("date +%s%N > /tmp/garbage; nix-store --add /tmp/garbage")?.trim().to_owned();

    let theirs = root_of_a_user(host)?;

    let preview = collect(host, &["--dry-run", "--keep", "2"])?;
    ensure!(count(&preview, "forgotten")? == GENERATIONS - 2, "{preview}");
    let paths = |report: &serde_json::Value| report.get("paths").and_then(serde_json::Value::as_u64);
    ensure!(paths(&preview) >= Some(3), "the dry run found no garbage: {preview}");
    let keeping_all = collect(host, &["--dry-run"])?;
    ensure!(
        paths(&preview) > paths(&keeping_all),
        "the runners of dropped generations are not counted: {preview}, and without --keep {keeping_all}"
    );
    ensure!(runners.iter().all(|path| is_valid(host, path)), "a dry run removed a path");

    collect(host, &[])?;
    ensure!(!is_valid(host, &garbage), "garbage was not collected");
    ensure!(runners.iter().all(|path| is_valid(host, path)), "a kept generation was collected");

    ensure!(is_valid(host, &theirs), "the target of a user's `result` link was collected");

    collect(host, &["--keep", "2"])?;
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
    let garbage = host.shell("date +%s%N > /tmp/garbage; nix-store --add /tmp/garbage")?.trim().to_owned();
    let valid = || runners.iter().filter(|path| is_valid(host, path)).count();
    let preview = collect(host, &["--only-blixard", "--keep", "1", "--dry-run"])?;
    ensure!(valid() == 2, "a dry run removed a runner");
    let collected = collect(host, &["--only-blixard", "--keep", "1"])?;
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

fn collect(host: &Host, options: &[&str]) -> anyhow::Result<serde_json::Value> {
    let printed = host.run_ok(&[&["blixard", "gc", "-o", "json"], options].concat())?;
    serde_json::from_str(&printed).with_context(|| format!("invalid JSON: {printed}"))
}

fn count(value: &serde_json::Value, key: &str) -> anyhow::Result<usize> {
    Ok(value
        .get(key)
        .and_then(serde_json::Value::as_array)
        .with_context(|| format!("no {key} in {value}"))?
        .len())
}

fn is_valid(host: &Host, path: &str) -> bool {
    host.run(&["nix-store", "--check-validity", path]).is_ok_and(|output| output.status.success())
}

/// Returns the runners that have a GC root on this host.
fn runners(host: &Host) -> anyhow::Result<Vec<String>> {
    let listed = host.shell("find /nix/var/nix/gcroots/blixard/vms -type l -exec readlink {} + | sort -u")?;
    Ok(listed.lines().map(str::to_owned).collect())
}
