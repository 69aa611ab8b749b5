//! Canaries, `update.after` and reverts, with a database, a migration task and three replicas of an application.
//!
//! Each VM logs its version when it starts, so the journal shows which versions ran, and in which order.

use anyhow::ensure;

use super::Context;
use super::guest::Guest;
use crate::host::Host;
use crate::runners::{self, Runner};

const POLICY: &str = "{ outputs = _: { blixard.cluster.tenants.default.quota.vms = 5; }; }";

/// One version of the flake.
#[derive(Clone, Copy)]
struct Release<'a> {
    version: &'a str,
    /// The shell commands that `web` runs after it has logged its version.
    web_script: &'a str,
    replicas: u32,
    promote: &'a str,
    /// The items of the database's `update.after`.
    db_after: &'a str,
    on_failure: &'a str,
}

const GOOD: Release<'_> = Release {
    version: "one",
    web_script: "exec sleep infinity",
    replicas: 3,
    promote: "auto",
    db_after: "",
    on_failure: "revert-vm",
};

/// It is healthy at once, and exits within `minHealthyMs`.
const BAD: Release<'_> = Release { web_script: "sleep 3; exit 1", ..GOOD };

impl Release<'_> {
    fn write(&self, host: &Host) -> anyhow::Result<&'static str> {
        let Self { version, web_script, replicas, promote, db_after, on_failure } = self;
        let update =
            format!(r#"canary = 1; promote = "{promote}"; minHealthyMs = 6000; after = [ "migrate" ];"#);
        let vms = [
            ("db", "exec sleep infinity", format!("update.after = [ {db_after} ];")),
            (
                "migrate",
                "sleep 2; echo finished migrate",
                r#"kind = "task"; update.after = [ "db" ];"#.to_owned(),
            ),
            ("web", web_script, format!("replicas = {replicas}; update = {{ {update} }};")),
        ];
        let vms =
            vms.map(|(name, script, spec)| (name, format!("echo started {name} {version}; {script}"), spec));
        let vms = vms.each_ref().map(|(name, script, spec)| Runner { name, build: "", script, spec });
        let flake = runners::write(host, &vms)?;
        let setting = format!(r#"s/^  microvms\.db /  blixard.deployment.onFailure = "{on_failure}";&/"#);
        host.run_ok(&["sed", "-i", &setting, &format!("{flake}/flake.nix")])?;
        Ok(flake)
    }

    /// Deploys this release, expects a failure, and returns the error message.
    fn fails(&self, host: &Host) -> anyhow::Result<String> {
        let output = host.run(&["blixard", "deploy", self.write(host)?])?;
        ensure!(!output.status.success(), "the deployment succeeded: {output:?}");
        Ok(output.stdout + &output.stderr)
    }
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    // Each VM requests a core.
    let config = format!("[node]\nname = \"{}\"\n[host]\ncpu_overcommit = 16\n", host.name());
    host.install_blixard_with(&context.binaries()?, &config)?;
    cycle_and_quota_are_refused(host)?;
    vms_start_in_order(host)?;
    failed_canary_stops_rollout(host)?;
    revert_all_restores_database(host)?;
    canary_waits_for_promotion(host)
}

/// The versions that a VM has run, oldest first. A restart of the same version is not listed.
fn versions(host: &Host, name: &'static str) -> anyhow::Result<String> {
    let console = Guest { host, name }.console()?;
    let started = console.lines().filter(|line| line.starts_with("started "));
    let mut versions: Vec<_> = started.filter_map(|line| line.rsplit(' ').next()).collect();
    versions.dedup();
    Ok(versions.join(" "))
}

fn check_versions(host: &Host, expected: &[(&'static str, &str)]) -> anyhow::Result<()> {
    for &(name, expected) in expected {
        Guest { host, name }.await_status("healthy")?;
        let found = versions(host, name)?;
        ensure!(found == expected, "{name} has run the versions [{found}], not [{expected}]");
    }
    Ok(())
}

fn await_status(host: &Host, deployment: u64, status: &str) -> anyhow::Result<()> {
    let script = format!(r#"blixard deployment show {deployment} --json | grep '^  "status": "{status}"'"#);
    host.await_success(&script).map(drop)
}

fn cycle_and_quota_are_refused(host: &Host) -> anyhow::Result<()> {
    let message = Release { db_after: r#""web""#, ..GOOD }.fails(host)?;
    ensure!(["cycle", "db", "migrate", "web"].iter().all(|word| message.contains(word)), "{message}");

    host.write("/srv/policy/flake.nix", POLICY, 0o644)?;
    host.run_ok(&["blixard", "cluster", "apply", "/srv/policy"])?;
    let message = Release { replicas: 4, ..GOOD }.fails(host)?;
    ensure!(message.contains("quota"), "{message}");
    ensure!(host.run_ok(&["blixard", "vm", "list", "-q"])?.trim().is_empty(), "a refused flake added a VM");
    ensure!(
        host.shell("ls /nix/store | grep -c 'microvm-web$' || true")?.trim() == "0",
        "a refused flake was built"
    );
    Ok(())
}

fn vms_start_in_order(host: &Host) -> anyhow::Result<()> {
    host.run_ok(&["blixard", "deploy", GOOD.write(host)?])?;
    let log = host.shell("journalctl -o cat | grep -E '^(started|finished) (db|migrate|web)'")?;
    let expected =
        "started db one\nstarted migrate one\nfinished migrate\n".to_owned() + &"started web one\n".repeat(3);
    ensure!(log == expected, "the VMs started in the wrong order:\n{log}");
    await_status(host, 1, "succeeded")
}

fn failed_canary_stops_rollout(host: &Host) -> anyhow::Result<()> {
    let others = || ["web-1", "web-2"].map(|name| Guest { host, name }.main_pid().ok().flatten());
    let before = others();
    let message = Release { version: "two", ..BAD }.fails(host)?;
    ensure!(message.contains("web-0"), "{message}");
    await_status(host, 2, "failed")?;
    check_versions(host, &[("db", "one two"), ("web-0", "one two one"), ("web-1", "one"), ("web-2", "one")])?;
    ensure!(!before.contains(&None) && others() == before, "a replica other than the canary was restarted");
    Ok(())
}

fn revert_all_restores_database(host: &Host) -> anyhow::Result<()> {
    Release { version: "three", on_failure: "revert-all", ..BAD }.fails(host)?;
    await_status(host, 3, "reverted")?;
    check_versions(
        host,
        &[("db", "one two three two"), ("web-0", "one two one three one"), ("web-1", "one")],
    )?;
    let migrations = versions(host, "migrate")?;
    ensure!(migrations == "one two three", "a revert ran an old migration: {migrations}");
    Ok(())
}

fn canary_waits_for_promotion(host: &Host) -> anyhow::Result<()> {
    let flake = Release { version: "four", promote: "manual", ..GOOD }.write(host)?;
    let command = format!("blixard deploy {flake} > /run/deploy.log 2>&1; echo $? > /run/deploy.status");
    host.run_ok(&["systemd-run", "--quiet", "--uid=root", "sh", "-c", &command])?;
    host.await_success("grep 'deployment promote' /run/deploy.log")?;
    check_versions(host, &[("web-0", "one two one three one four"), ("web-1", "one"), ("web-2", "one")])?;
    host.shell("! test -e /run/deploy.status")?;

    host.run_ok(&["blixard", "deployment", "promote"])?;
    let status = host.await_success("grep . /run/deploy.status")?;
    ensure!(status.trim() == "0", "{}", host.run_ok(&["cat", "/run/deploy.log"])?);
    await_status(host, 4, "succeeded")?;
    check_versions(host, &[("web-1", "one four"), ("web-2", "one four")])
}
