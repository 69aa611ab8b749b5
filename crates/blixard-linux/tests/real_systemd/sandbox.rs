//! The sandbox with a real systemd: the contract and its isolation.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use blixard_core::ports::sandbox::ProgramEnd;
use blixard_fakes::sandbox::contract::{run as run_sandboxed, sandbox_contract, shell};
use blixard_linux::systemd::{SandboxOptions, SystemdSandbox};

use super::machine::{Machine, run};

const HIDDEN: &str = "/var/lib/blixard-real-systemd-hidden";
const UNITS: &str = "blixard-confined-*.service";

fn sandbox(machine: &Machine) -> SystemdSandbox {
    let hidden = vec![PathBuf::from(HIDDEN), PathBuf::from("/nowhere/at/all")];
    SystemdSandbox::new(&machine.systemd, SandboxOptions { user: None, hidden })
}

/// Waits until no sandbox unit is loaded.
async fn no_unit_is_left() -> Result<()> {
    loop {
        let left = run(&["systemctl", "list-units", "--all", "--plain", "--no-legend", UNITS]).await?;
        if left.trim().is_empty() {
            return Ok(());
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn sandbox_passes_contract_and_leaves_no_units() -> Result<()> {
    let machine = Machine::get().await?;
    let sandbox = sandbox(&machine);
    sandbox_contract(&sandbox).await?;
    no_unit_is_left().await
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn sandboxed_program_is_unprivileged_and_isolated() -> Result<()> {
    let machine = Machine::get().await?;
    std::fs::create_dir_all(HIDDEN)?;
    std::fs::write(format!("{HIDDEN}/open"), "secret")?;
    let sandbox = sandbox(&machine);
    for forbidden in [
        "test $(id -u) = 0",
        "cat /etc/shadow",
        &format!("cat {HIDDEN}/open"),
        &format!("ls {HIDDEN}"),
        "ls /root",
        "touch /var/tmp/../lib/x",
        "touch /nix/store/x",
        "echo 1 > /proc/sys/kernel/panic",
        "busctl --system list",
        "ls /proc/1/fd",
        "mknod /tmp/null c 1 3",
        "unshare --user true",
        "cat /proc/net/dev | grep -v lo: | grep :",
        "grep -q 'CapEff:.*[1-9a-f]' /proc/self/status",
    ] {
        let (result, stderr) = run_sandboxed(&sandbox, shell(forbidden)).await;
        let output = result?;
        ensure!(output.end != ProgramEnd::Exited(0), "{forbidden}: {output:?} {stderr}");
    }
    let allowed = "echo x > /tmp/x && cat /tmp/x && grep -q 'NoNewPrivs:.1' /proc/self/status";
    let (result, stderr) = run_sandboxed(&sandbox, shell(allowed)).await;
    ensure!(result.is_ok_and(|output| output.end == ProgramEnd::Exited(0)), "{stderr}");
    std::fs::remove_dir_all(HIDDEN)?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn orphaned_children_are_killed() -> Result<()> {
    let machine = Machine::get().await?;
    let program = shell("setsid sleep 4321 > /dev/null 2>&1 & echo $!");
    let (result, _) = run_sandboxed(&sandbox(&machine), program).await;
    let pid = String::from_utf8(result?.stdout)?;
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid.trim()));
    ensure!(
        status.as_ref().is_ok_and(|status| status.contains("State:\tZ")) || status.is_err(),
        "{status:?}"
    );
    no_unit_is_left().await
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn process_limit_is_enforced() -> Result<()> {
    let machine = Machine::get().await?;
    // Bounded, so that a broken limit does not take down the machine.
    let program = shell("i=0; while [ $i -lt 100 ]; do sleep 1000 & i=$((i+1)); done");
    let (result, stderr) = run_sandboxed(&sandbox(&machine), program).await;
    ensure!(!matches!(&result, Ok(output) if output.end == ProgramEnd::Exited(0)), "{result:?}");
    ensure!(stderr.contains("fork"), "{stderr}");
    no_unit_is_left().await
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn units_of_previous_daemon_are_stopped() -> Result<()> {
    let machine = Machine::get().await?;
    let unit = "blixard-confined-evaluate-0-0";
    run(&["systemd-run", "--unit", unit, "--slice=blixardbuild.slice", "sleep", "1000"]).await?;
    let _sandbox = sandbox(&machine);
    no_unit_is_left().await
}
