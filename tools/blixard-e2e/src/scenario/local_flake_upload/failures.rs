//! Uploads that are corrupt, truncated, interrupted, or concurrent with garbage collection.

use anyhow::{Context as _, ensure};

use super::super::bad_input::{Expected, check};
use super::{
    Case, LIMIT, ROOTS, SPOOL, await_no_uploads, begin, deploy, deploy_log, ended, owner, owner_ok,
    single_vm_flake,
};
use crate::expect_text;
use crate::host::Host;
use crate::wait::{self, Seen};

pub(super) const CASES: &[Case] = &[
    ("a source with a wrong hash", corrupt_source),
    ("a truncated source", truncated_source),
    ("a killed caller", killed_caller),
    ("garbage collection during a deployment", concurrent_gc),
];

/// Creates a flake for this VM, and a `nix` wrapper that pipes NAR dumps through `treatment`.
fn prepare(host: &Host, name: &str, treatment: &str) -> anyhow::Result<()> {
    let flake = single_vm_flake(name, "", "\"${self}\"");
    host.write("/tmp/flake.nix", flake, 0o644)?;
    let nix = format!(
        "#!/bin/bash\ncase \"$*\" in\n*dump-path*) /usr/bin/nix \"$@\" | {treatment} ;;\n*) exec /usr/bin/nix \"$@\" ;;\nesac\n"
    );
    host.write(&format!("/home/carol/bin-{name}/nix"), nix, 0o755)?;
    owner_ok(host, &format!("mkdir {name}; cp /tmp/flake.nix {name}/; head -c 5M /dev/zero > {name}/zeroes"))
        .map(drop)
}

fn prepared_deploy(name: &str) -> String {
    format!("PATH=$HOME/bin-{name}:$PATH blixard deploy ./{name}")
}

/// Checks that the flake is not in the store.
fn check_not_in_store(host: &Host, name: &str) -> anyhow::Result<()> {
    let found = host.shell(&format!("grep -l microvms.{name} /nix/store/*/flake.nix 2>/dev/null || true"))?;
    ensure!(found.is_empty(), "the flake is in the store: {found}");
    Ok(())
}

fn corrupt_source(host: &Host) -> anyhow::Result<()> {
    prepare(host, "corrupt", "sed s/schema/schemo/")?;
    let refused = owner(host, &prepared_deploy("corrupt"))?;
    let mentions = &["the upload for /nix/store/", "has the hash"];
    check(&refused, &Expected { code: 6, mentions, hint: "run the command again" })?;
    check_not_in_store(host, "corrupt")?;
    deploy(host, "./corrupt").map(drop).context("deploying the intact source")
}

fn truncated_source(host: &Host) -> anyhow::Result<()> {
    prepare(host, "short", "head -c 100000")?;
    let refused = owner(host, &prepared_deploy("short"))?;
    check(&refused, &Expected { code: 6, mentions: &["has the hash"], hint: "" })?;
    check_not_in_store(host, "short")
}

/// The caller is killed during an upload.
fn killed_caller(host: &Host) -> anyhow::Result<()> {
    prepare(host, "killed", "(head -c 1000000; exec sleep infinity)")?;
    begin(host, &prepared_deploy("killed"))?;
    wait::until("part of the source to arrive", LIMIT, || {
        // The daemon creates the file before any data arrives.
        let there = host.shell(&format!(
            "find {ROOTS} {SPOOL} -mindepth 1 -size +0 2>/dev/null || true
             pgrep --uid=carol --list-full --exact sleep || true"
        ))?;
        let stalls = [ROOTS, "/source.nar", "sleep infinity"].iter().all(|sign| there.contains(sign));
        let printed = deploy_log(host)?;
        ensure!(!printed.contains("exit "), "the deployment ended early: {printed}");
        Ok(if stalls { Seen::Done(()) } else { Seen::Instead(there + &printed) })
    })?;
    host.run_ok(&["pkill", "--signal=KILL", "--exact", "blixard"])?;
    await_no_uploads(host)?;
    host.run_ok(&["pkill", "--uid=carol", "--exact", "sleep"])?;
    check_not_in_store(host, "killed")?;
    deploy(host, "./killed").map(drop).context("afterwards")
}

/// An upload must be protected until the deployment finishes, although no generation references it yet.
fn concurrent_gc(host: &Host) -> anyhow::Result<()> {
    prepare(host, "collected", "cat")?;
    // The evaluation must outlast the garbage collection.
    let slow = "let spin = depth: if depth == 0 then 0 else builtins.foldl' (_: _: spin (depth - 1)) 0 \
        (builtins.genList (i: i) 250); in builtins.seq (spin 3)";
    owner_ok(
        host,
        &format!("sed -i \"s/microvms.collected =/microvms.collected = {slow}/\" collected/flake.nix"),
    )?;
    begin(host, "blixard deploy ./collected")?;
    wait::until("the evaluation to run", LIMIT, || {
        let units = "blixard-confined-evaluate-*.service";
        let units = host.run_ok(&["systemctl", "list-units", "--plain", "--no-legend", units])?;
        let printed = deploy_log(host)?;
        ensure!(!printed.contains("exit "), "the deployment ended early: {printed}");
        Ok(if units.is_empty() { Seen::Instead(printed) } else { Seen::Done(()) })
    })?;
    let collected = host.shell("nix-store --gc 2>&1")?;
    let printed = ended(host)?;
    let source = printed.lines().find_map(|line| line.strip_prefix("uploading ")).unwrap_or("no upload");
    ensure!(
        printed.contains(source) && !collected.contains(source),
        "the upload was collected:\n{collected}"
    );
    expect_text(&printed, "exit 0")
}
