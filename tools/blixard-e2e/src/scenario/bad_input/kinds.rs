//! Exit codes that invalid input does not cause: a rejection by the cluster, a VM that does not start, and an
//! interruption.

use super::{Expected, refused};
use crate::host::Host;
use crate::runners::{self, Runner};

/// Runs all cases.
pub(super) fn each(host: &Host, case: &mut dyn FnMut(&str, anyhow::Result<()>)) {
    case("a VM that exceeds the capacity", vm_exceeding_capacity(host));
    case("a tap of another VM", tap_of_another_vm(host));
    case("an interruption", interrupted_deploy(host));
}

/// Writes a flake that has only this VM, in a directory of its own.
fn flake(host: &Host, vm: Runner<'_>) -> anyhow::Result<String> {
    let dir = format!("/root/{}", vm.name);
    host.run_ok(&["mv", runners::write(host, &[vm])?, &dir])?;
    Ok(dir)
}

fn vm_exceeding_capacity(host: &Host) -> anyhow::Result<()> {
    let flake =
        flake(host, Runner::sleeper("huge").with_spec("resources = { vcpus = 1; memoryMib = 16000000; };"))?;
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
    let first = flake(host, Runner::sleeper("tapped").with_spec(&tap(1)))?;
    host.run_ok(&["blixard", "deploy", &first])?;
    let marked = host.run_ok(&["cat", "/sys/class/net/vm-a/ifalias"])?;
    anyhow::ensure!(marked.trim() == "blixard:default/tapped", "the tap is marked {marked:?}");
    let second = flake(host, Runner::sleeper("envious").with_spec(&tap(2)))?;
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
    let flake = flake(host, Runner { build: "sleep 54321", ..Runner::sleeper("slow") })?;
    host.shell(&format!(
        "rm -f /root/deploy.log /root/ended; \
         setsid sh -c 'blixard deploy {flake} 2> /root/deploy.log & echo $! > /root/deploys; wait $!; \
           echo exit $? > /root/ended' </dev/null >/dev/null 2>&1 &"
    ))?;
    host.await_success("cat /root/deploy.log; pgrep -f '^sleep 54321'")?;
    host.shell("kill -INT $(cat /root/deploys)")?;
    let ended = host.await_success("grep exit /root/ended")?;
    let printed = host.run_ok(&["cat", "/root/deploy.log"])?;
    let is_reported =
        printed.contains("error: interrupted\nhint: the cluster had not confirmed the deployment yet; check with `blixard vm list`\n");
    anyhow::ensure!(is_reported && ended.trim() == "exit 130", "{printed}{ended}");
    Ok(())
}
