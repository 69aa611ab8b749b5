//! A VM that does not fit stays pending with a reason, and is placed once capacity is available.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::Context;
use super::guest::Guest;
use crate::fixture;
use crate::host::Host;
use crate::wait::{self, Seen};

const LIMIT: Duration = Duration::from_mins(2);

/// Guests that request the resources in `NAME.json` but use few of them.
const FLAKE: &str = r#"{
  outputs = { self }: let
    vm = name: import ./guest.nix {
      inherit name;
      spec = builtins.fromJSON (builtins.readFile (./. + "/${name}.json"));
      machine = "-m 128";
    };
  in { microvms.first = vm "first"; microvms.second = vm "second"; microvms.picky = vm "picky"; };
}
"#;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    host.install_blixard(&context.binaries()?)?;
    let total = memory_mib(host)?;
    let spec = |memory_mib: u64, more: &str| {
        let resources = format!(r#"{{"vcpus":1,"memoryMib":{memory_mib},"overheadMib":0}}"#);
        format!(r#"{{"schema":1,"kvm":"unused","health":{{"activeForMs":0}},"resources":{resources}{more}}}"#)
    };
    let picky = r#","placement":{"constraints":[{"label":"zone","operator":"in","values":["a"]}]}"#;
    fixture::write_guests(host, "/root/flake", FLAKE)?;
    host.write("/root/flake/first.json", spec(total / 2 + 1, ""), 0o644)?;
    host.write("/root/flake/second.json", spec(total / 2 + 1, ""), 0o644)?;
    host.write("/root/flake/picky.json", spec(384, picky), 0o644)?;
    host.run_ok(&["blixard", "deploy", "/root/flake#first"])?;
    // A new generation that fits no host must not stop the running one.
    host.write("/root/flake/first.json", spec(total + 1, ""), 0o644)?;
    let refused = host.run(&["blixard", "deploy", "/root/flake#first"])?.refused()?;
    ensure!(refused.contains("VM default/first was not updated"), "{refused}");
    runs(host, "first")?;
    Guest { host, name: "first" }.await_boot_after(0)?;

    for (name, reason) in [("second", "MiB of memory"), ("picky", "label zone in [a]")] {
        let refused = host.run(&["blixard", "deploy", &format!("/root/flake#{name}")])?.refused()?;
        ensure!(refused.contains(reason), "the deployment does not give the reason: {refused}");
        waits(host, name, reason)?;
    }

    host.run_ok(&["blixard", "vm", "stop", "first"])?;
    let (placed, took) = wait::timed(|| runs(host, "second"));
    placed?;
    report(took);
    Guest { host, name: "second" }.await_boot_after(0)?;
    // Now the first VM waits, until the second is deleted.
    host.run_ok(&["blixard", "vm", "start", "--no-wait", "first"])?;
    waits(host, "first", "MiB of memory")?;
    host.run_ok(&["blixard", "vm", "delete", "second"])?;
    runs(host, "first")?;

    // A changed label takes effect when the daemon restarts.
    host.write("/etc/blixard/blixardd.toml", "[node]\nlabels = { zone = \"a\" }\n", 0o644)?;
    host.run_ok(&["systemctl", "restart", "blixardd"])?;
    runs(host, "picky")?;
    runs(host, "first")
}

#[allow(clippy::print_stdout, reason = "a figure for the developer at the terminal")]
fn report(took: Duration) {
    println!("placed and healthy {} ms after capacity was freed", took.as_millis());
}

fn json(host: &Host, argv: &[&str]) -> anyhow::Result<Value> {
    let text = host.run_ok(&[&["blixard", "-o", "json"], argv].concat())?;
    serde_json::from_str(&text).with_context(|| format!("{argv:?} printed invalid JSON: {text}"))
}

/// Returns the host's memory as the scheduler sees it.
fn memory_mib(host: &Host) -> anyhow::Result<u64> {
    let nodes = json(host, &["node", "list"])?;
    nodes
        .pointer("/nodes/0/facts/memoryMib")
        .and_then(Value::as_u64)
        .context("the host reports no memory size")
}

/// Checks that the VM is pending, and that `vm show` and `vm explain` give this reason.
fn waits(host: &Host, name: &str, reason: &str) -> anyhow::Result<()> {
    let vm = json(host, &["vm", "show", name])?;
    let pending = vm.get("status").and_then(Value::as_str) == Some("pending");
    ensure!(pending && vm.get("reason").is_some_and(|text| text.to_string().contains(reason)), "{vm}");
    let reported = json(host, &["vm", "explain", name])?;
    let refusal = reported.pointer("/nodes/0/refusal").and_then(Value::as_str).unwrap_or_default();
    ensure!(refusal.contains(reason) && reported.get("best") == Some(&Value::Null), "{reported}");
    let table = host.run_ok(&["blixard", "vm", "explain", name])?;
    ensure!(table.contains("none is eligible") && table.contains(reason), "{table}");
    Ok(())
}

fn runs(host: &Host, name: &str) -> anyhow::Result<()> {
    wait::until(&format!("{name} to be healthy"), LIMIT, || {
        let vm = json(host, &["vm", "show", name])?;
        let healthy = vm.get("status").and_then(Value::as_str) == Some("healthy");
        Ok(if healthy { Seen::Done(()) } else { Seen::Instead(vm.to_string()) })
    })
}
