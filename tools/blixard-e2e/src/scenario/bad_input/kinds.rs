//! Exit codes that invalid input does not cause: a rejection by the cluster, a VM that does not start, and an
//! interruption.

use std::time::Duration;

use super::{Expected, refused};
use crate::host::Host;
use crate::wait::{self, Seen};

const LIMIT: Duration = Duration::from_mins(2);

/// A valid flake with the placeholders `NAME`, `MEMORY`, `BUILD` and `MORE`.
const FLAKE: &str = r#"{
  outputs = { self }: {
    microvms.NAME = derivation {
      name = "microvm-NAME";
      system = "x86_64-linux";
      builder = "/bin/sh";
      args = [ "-euc" ''
        export PATH=/usr/bin:/bin
        BUILD
        mkdir -p $out/bin
        printf '#!/bin/sh\nexec /usr/bin/sleep infinity\n' > $out/bin/microvm-run
        chmod 755 $out/bin/microvm-run
      '' ];
    } // { blixard = { schema = 1; resources = { vcpus = 1; memoryMib = MEMORY; }; MORE }; };
  };
}
"#;

/// Runs all cases.
pub(super) fn each(host: &Host, case: &mut dyn FnMut(&str, anyhow::Result<()>)) {
    case("a VM of another flake", vm_of_another_flake(host));
    case("a VM that exceeds the capacity", vm_exceeding_capacity(host));
    case("a tap of another VM", tap_of_another_vm(host));
    case("an interruption", interrupted_deploy(host));
}

fn flake(host: &Host, name: &str, memory: &str, build: &str) -> anyhow::Result<String> {
    flake_with(host, name, memory, build, "")
}

fn flake_with(host: &Host, name: &str, memory: &str, build: &str, more: &str) -> anyhow::Result<String> {
    let dir = format!("/root/kinds/{name}");
    let text = FLAKE.replace("NAME", name).replace("MEMORY", memory).replace("BUILD", build);
    let text = text.replace("MORE", more);
    host.write(&format!("{dir}/flake.nix"), text, 0o644)?;
    Ok(dir)
}

fn vm_of_another_flake(host: &Host) -> anyhow::Result<()> {
    let flake = flake(host, "sleeper-1", "16", "")?;
    let expected = Expected {
        code: 6,
        mentions: &["default/sleeper-1", "path:/root/fixtures/sleepers"],
        hint: "--take-over",
    };
    refused(host, &["deploy", &flake], &expected)
}

fn vm_exceeding_capacity(host: &Host) -> anyhow::Result<()> {
    let flake = flake(host, "huge", "16000000", "")?;
    let expected = Expected {
        code: 8,
        mentions: &["1 of 1 VM is not healthy", "\n  default/huge: pending: "],
        hint: "`blixard vm explain VM`",
    };
    let result = refused(host, &["deploy", &flake], &expected);
    // The VM was accepted and is pending.
    host.run_ok(&["blixard", "vm", "delete", "huge"])?;
    result
}

/// The conflict is between two flakes, so only the cluster can detect it.
fn tap_of_another_vm(host: &Host) -> anyhow::Result<()> {
    let tap = |last: u8| {
        format!("interfaces = [ {{ kind = \"tap\"; id = \"vm-a\"; mac = \"02:00:00:00:00:0{last}\"; }} ];")
    };
    let first = flake_with(host, "tapped", "16", "", &tap(1))?;
    host.run_ok(&["blixard", "deploy", &first])?;
    let marked = host.run_ok(&["cat", "/sys/class/net/vm-a/ifalias"])?;
    anyhow::ensure!(marked.trim() == "blixard:default/tapped", "the tap is marked {marked:?}");
    let second = flake_with(host, "envious", "16", "", &tap(2))?;
    let expected = Expected {
        code: 6,
        mentions: &[
            "VM default/envious cannot use the interface vm-a: it is already used by VM default/tapped",
        ],
        hint: "`blixard vm delete`",
    };
    let result = refused(host, &["deploy", &second], &expected);
    host.run_ok(&["blixard", "vm", "delete", "tapped"])?;
    let gone = !host.run(&["test", "-e", "/sys/class/net/vm-a"])?.status.success();
    anyhow::ensure!(gone, "the tap of a deleted VM still exists");
    result
}

/// Until the cluster has accepted a deployment, interrupting the caller cancels it.
fn interrupted_deploy(host: &Host) -> anyhow::Result<()> {
    let flake = flake(host, "slow", "16", "sleep 54321")?;
    host.shell(&format!(
        "rm -f /root/deploy.log /root/ended; \
         setsid sh -c 'blixard deploy {flake} 2> /root/deploy.log & echo $! > /root/deploys; wait $!; \
           echo exit $? > /root/ended' </dev/null >/dev/null 2>&1 &"
    ))?;
    let builds = || host.shell("pgrep -f '^sleep 54321' || true");
    wait::until("the build to run", LIMIT, || {
        let printed = host.shell("cat /root/deploy.log 2>/dev/null || true")?;
        Ok(if builds()?.is_empty() { Seen::Instead(printed) } else { Seen::Done(()) })
    })?;
    host.shell("kill -INT $(cat /root/deploys)")?;
    let ended = wait::until("the deploy to end", LIMIT, || {
        let ended = host.shell("cat /root/ended 2>/dev/null || true")?;
        Ok(if ended.is_empty() { Seen::Instead(String::new()) } else { Seen::Done(ended) })
    })?;
    let printed = host.run_ok(&["cat", "/root/deploy.log"])?;
    let is_reported =
        printed.contains("error: interrupted\nhint: the cluster had not confirmed the deployment yet; check with `blixard vm list`\n");
    anyhow::ensure!(is_reported && ended.trim() == "exit 130", "{printed}{ended}");
    Ok(())
}
