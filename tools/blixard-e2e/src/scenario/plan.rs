//! `blixard plan`, `deploy --plan` and `vm diff`, with runners that contain packages and systemd units.

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::Context;
use super::cluster::{Kind, init, join};
use crate::expect_texts;
use crate::host::Host;

const FLAKE: &str = "/root/plan";
const ROOTS: &str = "/nix/var/nix/gcroots/blixard";

/// `web` references its system, like a guest with a shared store. `db` only lists its contents, like a guest with a
/// disk image. `idle` never changes.
const FLAKE_NIX: &str = r#"{ outputs = { self }: let
  inherit (import ./settings.nix) version extra;
  make = name: script: derivation {
    inherit name;
    system = "x86_64-linux";
    builder = "/bin/sh";
    args = [ "-euc" "export PATH=/usr/bin:/bin; ${script}" ];
  };
  nginx = make "nginx-${version}" "echo ${version} > $out";
  system = make "system" ''
    mkdir -p $out/etc/systemd/system; cd $out/etc/systemd/system
    echo ExecStart=${nginx} > nginx.service; echo same > sshd.service
  '';
  runner = name: script: spec: make "microvm-${name}" ''
    mkdir -p $out/bin $out/share/microvm $out/share/blixard; cd $out
    printf '#!/bin/sh\nexec /usr/bin/sleep infinity\n' > bin/microvm-run; chmod 755 bin/microvm-run
    ${script}
  '' // {
    blixard = { schema = 1; resources = { vcpus = 1; memoryMib = 16; }; health.activeForMs = 0; } // spec;
  };
in {
  microvms.web = runner "web" "ln -s ${system} share/microvm/system" extra;
  microvms.db = runner "db" "echo path ${version} 100 postgresql-${version} > share/blixard/contents" { };
  microvms.idle = runner "idle" "" { };
  blixard.cluster.tenants.default.quota.vcpus = 4;
}; }"#;

const SECOND: &str = "resources = { vcpus = 1; memoryMib = 32; }; update.rollback = false;";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [host, server] = &context.hosts()?;
    init(host, &binaries, Kind::AllRoles, "")?;
    host.write(&format!("{FLAKE}/flake.nix"), FLAKE_NIX, 0o644)?;
    set(host, "1.0", "")?;
    let first = plan(host, "")?;
    ensure!(host.shell("blixard vm list -q")?.is_empty(), "the plan created a VM");
    host.run_ok(&["blixard", "deploy", FLAKE, "--plan", &first])?;

    set(host, "1.1", SECOND)?;
    let second = shows_changes(host)?;
    set(host, "1.2", SECOND)?;
    is_stale(host, &second).context("after a change of the flake")?;
    set(host, "1.1", SECOND)?;
    host.run_ok(&["blixard", "deploy", FLAKE, "--plan", &second])?;
    is_stale(host, &second).context("after the plan was applied")?;

    compares_generations(host)?;
    join(server, &binaries, host, Kind::Witness)?;
    is_forwarded_to_builder(server)?;
    host.run_ok(&["blixard", "cluster", "apply", FLAKE])?;
    set(host, "1.3", "resources = { vcpus = 8; memoryMib = 32; };")?;
    fails(host, &["plan", FLAKE, "--take-over"], 6, "quota")
}

fn set(host: &Host, version: &str, extra: &str) -> anyhow::Result<()> {
    let settings = format!("{{ version = \"{version}\"; extra = {{ {extra} }}; }}");
    host.write(&format!("{FLAKE}/settings.nix"), settings, 0o644)
}

/// Returns the plan's ID.
fn plan(host: &Host, flags: &str) -> anyhow::Result<String> {
    let plan = host.json(&format!("plan {FLAKE} {flags}"))?;
    Ok(plan.get("plan").and_then(Value::as_str).context("the plan has no ID")?.to_owned())
}

fn prints(host: &Host, arguments: &[&str], expected: &[&str]) -> anyhow::Result<()> {
    expect_texts(&host.run_ok(&[&["blixard"], arguments].concat())?, expected)
}

/// Checks that a command fails and leaves the cluster state unchanged.
fn fails(host: &Host, arguments: &[&str], code: i32, message: &str) -> anyhow::Result<()> {
    let before = generations(host)?;
    let output = host.run(&[&["blixard"], arguments].concat())?;
    ensure!(
        output.status.code() == Some(code) && output.stderr.contains(message),
        output.unexpected("was not refused")
    );
    ensure!(generations(host)? == before, "{arguments:?} changed a VM");
    Ok(())
}

fn generations(host: &Host) -> anyhow::Result<String> {
    host.shell("for vm in $(blixard vm list -q); do blixard vm history $vm --json; done")
}

fn is_stale(host: &Host, id: &str) -> anyhow::Result<()> {
    fails(host, &["deploy", FLAKE, "--plan", id], 6, "is stale")
}

fn shows_changes(host: &Host) -> anyhow::Result<String> {
    let revision = || anyhow::Ok(host.json("vm list")?.get("revision").cloned());
    let roots = format!("find {ROOTS}/builds -type l | sort");
    let before = revision()?;
    host.shell(&format!("{roots} > /root/roots"))?;
    let (memory, warning) =
        ("  resources.memoryMib: 16 -> 32\n", "  warning: no automatic rollback: `update.rollback`");
    prints(host, &["deploy", FLAKE, "--dry-run"], &["to be built", memory, warning])?;
    let id = plan(host, "")?;
    let expected = [
        "default/web: changed, generation 1 -> 2, restarts on ",
        "default/idle: unchanged, generation 1, stays on ",
        memory,
        "  package nginx: 1.0 -> 1.1 (",
        "  package postgresql: 1.0 -> 1.1 (",
        "  unit nginx.service: changed\n  closure: ",
        warning,
        &id,
    ];
    prints(host, &["deploy", FLAKE, "--plan-only"], &expected)?;
    ensure!(revision()? == before, "the plan changed the cluster state");
    host.await_success(&format!("{roots} | cmp - /root/roots")).context("the plan left GC roots")?;
    Ok(id)
}

fn compares_generations(host: &Host) -> anyhow::Result<()> {
    prints(
        host,
        &["vm", "diff", "web"],
        &["generation 1 -> 2", "16 -> 32", "nginx: 1.0 -> 1.1", "unit nginx.service"],
    )?;
    prints(host, &["vm", "diff", "web", "2", "1"], &["32 -> 16", "nginx: 1.1 -> 1.0"])?;
    let old = host.shell(&format!("readlink {ROOTS}/vms/default/web/1"))?;
    let old = old.trim();
    host.await_success(&format!("find {ROOTS} -lname {old} -delete && nix-store --delete {old}"))?;
    prints(host, &["vm", "diff", "web"], &["16 -> 32", "closure: ", "the old closure is not on the builder"])
}

/// `server` is not a builder, and has none of the closures.
fn is_forwarded_to_builder(server: &Host) -> anyhow::Result<()> {
    server.write(&format!("{FLAKE}/flake.nix"), FLAKE_NIX, 0o644)?;
    set(server, "2.0", SECOND)?;
    server.await_success("blixard vm show web")?;
    fails(server, &["deploy", FLAKE, "--take-over", "--plan", "0000000000000000"], 6, "is stale")?;
    server.run_ok(&["blixard", "deploy", FLAKE, "--take-over", "--plan", &plan(server, "--take-over")?])?;
    prints(server, &["vm", "diff", "web"], &["generation 2 -> 3", "nginx: 1.1 -> 2.0"])
}
