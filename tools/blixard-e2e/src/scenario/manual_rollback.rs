//! The history of deployments, their control, commands on a group, and rollbacks without the flake or a builder.

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::Context;
use super::cluster::{Kind, await_voters, bootstrap_config, join};
use crate::host::Host;
use crate::runners::{self, Runner};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [builder, first, second] = context.test_cluster(3)?.hosts() else {
        anyhow::bail!("expected three hosts")
    };
    builder.install_blixard_with(&binaries, &bootstrap_config(builder, Kind::Builds))?;
    builder.run_ok(&["blixard", "cluster", "init"])?;
    for host in [first, second] {
        join(host, &binaries, builder, Kind::Runs)?;
    }
    await_voters(builder, 3)?;
    fails(first, "rollback", 6, "no deployment to undo")?;
    for version in [1, 2, 3, 3] {
        builder.run_ok(&["blixard", "deploy", write(builder, version, "", &[])?])?;
    }
    ensure!(blixard(first, "deployment list -q")? == "3\n2\n1\n", "an unchanged deployment has a record");
    commands_accept_group(first)?;
    abort_reverts_canary(builder, first)?;

    // The flake's only copy is on the builder.
    builder.kill()?;
    first.await_success("blixard deployment list")?;
    rollback_restores_deployment(first)?;
    vm_rollback_changes_only_its_group(second)?;
    invalid_rollbacks_change_nothing(first)?;
    each_rollback_goes_further_back(first)?;
    let (source, by) = (json!("path:/root/runners"), json!(format!("root on {}", builder.name())));
    has(first, "deployment show 3", &[("/status", json!("succeeded")), ("/source", source), ("/by", by)])
}

/// Writes a flake with the VM `db` and the group `web`, whose consoles print `version`.
fn write(host: &Host, version: u32, update: &str, more: &[Runner<'_>]) -> anyhow::Result<&'static str> {
    let script = format!("echo version-{version}; exec sleep infinity");
    let spec = format!("replicas = 2; update = {{ minHealthyMs = 100; {update} }};");
    let db = Runner { script: &script, ..Runner::sleeper("db") };
    runners::write(host, &[&[db, Runner { name: "web", spec: &spec, ..db }], more].concat())
}

fn command(words: &str) -> Vec<&str> {
    ["blixard"].into_iter().chain(words.split(' ')).collect()
}

fn blixard(host: &Host, words: &str) -> anyhow::Result<String> {
    host.run_ok(&command(words))
}

/// Checks values in the JSON output of a command, by their JSON pointers.
fn has(host: &Host, words: &str, expected: &[(&str, Value)]) -> anyhow::Result<()> {
    let output: Value = serde_json::from_str(&blixard(host, &format!("{words} --json"))?)?;
    for (pointer, value) in expected {
        ensure!(output.pointer(pointer) == Some(value), "`{words}`: {pointer} is not {value} in {output}");
    }
    Ok(())
}

fn fails(host: &Host, words: &str, code: i32, message: &str) -> anyhow::Result<()> {
    let output = host.run(&command(words))?;
    ensure!(output.status.code() == Some(code) && output.stderr.contains(message), "`{words}`: {output:?}");
    Ok(())
}

/// Checks that `db` and both replicas are healthy, and that they last booted these versions.
fn runs(host: &Host, db: u32, web: u32) -> anyhow::Result<()> {
    for (vm, version) in [("db", db), ("web-0", web), ("web-1", web)] {
        let expected = [("/status", json!("healthy")), ("/runningGeneration", json!(version))];
        has(host, &format!("vm show {vm}"), &expected)?;
        host.await_success(&format!(
            "blixard logs {vm} 2>/dev/null | grep version- | tail -1 | grep version-{version}"
        ))?;
    }
    Ok(())
}

fn commands_accept_group(host: &Host) -> anyhow::Result<()> {
    has(host, "vm stop web", &[("/vms/0/status", json!("stopped")), ("/vms/1/status", json!("stopped"))])?;
    has(host, "vm start web", &[("/vms/0/status", json!("healthy")), ("/vms/1/status", json!("healthy"))])?;
    has(host, "vm restart web", &[("/vms/1/status", json!("healthy"))])?;
    has(host, "vm diff web", &[("/vm", json!("default/web-0"))])?;
    for words in ["vm show web", "vm logs web", "vm host-key web", "vm explain web", "events --vm web"] {
        let printed = blixard(host, words)?;
        let names_replicas = printed.contains("web-0") && printed.contains("web-1");
        ensure!(names_replicas && !printed.contains("default/db"), "`{words}`:\n{printed}");
    }
    Ok(())
}

/// Deployment 4 waits for a promotion, and holds the new VM `late` back.
fn abort_reverts_canary(builder: &Host, host: &Host) -> anyhow::Result<()> {
    let late = Runner::sleeper("late").with_spec(r#"update.after = [ "web" ];"#);
    let flake = write(builder, 4, r#"canary = 1; promote = "manual";"#, &[late])?;
    let plan = blixard(builder, &format!("deploy {flake} --dry-run"))?;
    ensure!(plan.matches(" (canary)").count() == 1, "{plan}");
    builder.run_ok(&["blixard", "deploy", flake, "--no-wait"])?;
    host.await_success("blixard deployment show | grep awaiting-promotion")?;
    let held = [("/status", json!("pending")), ("/reason", json!("waiting for its turn in deployment 4"))];
    has(host, "vm show late", &held)?;
    has(host, "deployment pause", &[("/status", json!("paused"))])?;
    has(host, "deployment resume 4", &[("/status", json!("awaiting-promotion"))])?;
    has(host, "deployment abort", &[("/number", json!(4))])?;
    host.await_success("blixard deployment show 4 | grep 'Status: *aborted'")?;
    has(host, "vm show late", &[("/status", json!("stopped"))])?;
    fails(host, "deployment promote", 6, "no deployment is in progress")?;
    runs(host, 3, 3)
}

fn rollback_restores_deployment(host: &Host) -> anyhow::Result<()> {
    has(host, "rollback --to 1", &[("/number", json!(5)), ("/good", json!(true))])?;
    runs(host, 1, 1).context("after `rollback --to 1`")?;
    host.await_success("blixard deployment show 5 | grep 'Status: *succeeded'")?;
    has(host, "deployment show 5", &[("/kind", json!("rollback")), ("/restores", json!(1))])?;
    blixard(host, "rollback --to 3")?;
    runs(host, 3, 3).context("after `rollback --to 3`")?;
    let audit = blixard(host, "audit")?;
    ensure!(audit.contains("to deployment 3") && audit.contains("deployment abort"), "{audit}");
    Ok(())
}

fn vm_rollback_changes_only_its_group(host: &Host) -> anyhow::Result<()> {
    blixard(host, "vm rollback web")?;
    runs(host, 3, 2).context("after `vm rollback web`")?;
    blixard(host, "vm rollback db 1")?;
    runs(host, 1, 2).context("after `vm rollback db 1`")
}

fn invalid_rollbacks_change_nothing(host: &Host) -> anyhow::Result<()> {
    let before = blixard(host, "deployment list -q")?;
    fails(host, "rollback --to 99", 5, "deployment 99 not found")?;
    fails(host, "rollback --to 4", 6, "has not succeeded")?;
    fails(host, "vm rollback missing", 5, "default/missing")?;
    fails(host, "vm rollback web 99", 5, "has no generation 99")?;
    fails(host, "vm rollback db", 6, "no earlier generation")?;
    ensure!(blixard(host, "deployment list -q")? == before, "a rejected rollback has a record");
    runs(host, 1, 2)
}

/// Undoes the two `vm rollback`s, and then deployment 3.
fn each_rollback_goes_further_back(host: &Host) -> anyhow::Result<()> {
    for (db, web) in [(3, 2), (3, 3), (2, 2)] {
        blixard(host, "rollback")?;
        runs(host, db, web).context("after `rollback`")?;
    }
    Ok(())
}
