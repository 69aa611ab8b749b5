//! Guests with real systemd that only their agent can shut down.

use anyhow::ensure;

use super::Context;
use super::cluster::text;
use super::guest::Guest;
use crate::host::Host;
use crate::web_guest;

/// `resets` has the kernel parameter of a Firecracker guest.
const FLAKE: &str = r#"{
  outputs = { self }: {
    microvms.deaf = import ./runner.nix { name = "deaf"; shutdownCommands = ":"; };
    microvms.resets = import ./runner.nix { name = "resets"; shutdownCommands = "exit 1"; kernelParams = [ "reboot=k" ]; };
  };
}"#;
const REBOOTED: &str = "reboot: Restarting system";
const POWERED_OFF: &str = "reboot: Power down";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    let flake = web_guest::prepare(host, &context.binaries()?)?;
    host.write(&format!("{flake}/flake.nix"), FLAKE, 0o644)?;
    host.run_ok(&["blixard", "deploy", &flake])?;
    let [deaf, resets] = ["deaf", "resets"].map(|name| Guest { host, name });

    failed_check_names_units(resets)?;
    let printed = host.shell("blixard vm stop resets 2>&1")?;
    ensure!(!printed.contains("killed"), "{printed}");
    resets.check_printed(REBOOTED, 1)?;

    // This is the setting that the guest module has under Firecracker.
    exec(
        deaf,
        r"mkdir /run/systemd/system/systemd-poweroff.service.d && cd $_
          printf '[Unit]\nSuccessAction=reboot-force\n' >reboot.conf; systemctl daemon-reload",
    )?;
    let first_run = deaf.main_pid()?.unwrap_or_default();
    drain(host, 1)?;
    deaf.check_printed(REBOOTED, 1)?;

    host.shell("sleep 3; ! journalctl | grep 'run.service: Scheduled restart'")?;

    // The host stays up, so the VM starts again. The next request arrives before its agent has started.
    host.run_ok(&["systemctl", "start", "blixard-drain"])?;
    let unit = deaf.unit();
    host.await_success(&format!(
        "systemctl show --value --property=MainPID {unit} | grep -vxE '0|{first_run}'"
    ))?;
    host.run_ok(&["systemctl", "stop", "blixardd"])?;
    drain(host, 2)?;
    let console = host.journal(&unit)?;
    ensure!(console.matches(POWERED_OFF).count() == 1, "{console}");
    Ok(())
}

fn exec(guest: Guest<'_>, script: &str) -> anyhow::Result<()> {
    guest.host.run_ok(&["blixard", "vm", "exec", guest.name, "--", "bash", "-ec", script]).map(drop)
}

fn failed_check_names_units(guest: Guest<'_>) -> anyhow::Result<()> {
    exec(
        guest,
        "systemd-run --unit=looping --property=Restart=always --property=RestartSec=1h false
         systemctl kill --signal=KILL nginx",
    )?;
    let shown = guest.await_status("unhealthy")?;
    for words in ["http GET", "unit nginx.service is failed", "unit looping.service is restarting"] {
        ensure!(text(&shown, "reason").contains(words), "the reason lacks {words:?}: {shown}");
    }
    Ok(())
}

/// Stops the guests as a shutdown of the host does, and checks the number of graceful shutdowns so far.
fn drain(host: &Host, shutdowns: usize) -> anyhow::Result<()> {
    host.run_ok(&["systemctl", "stop", "blixard-drain"])?;
    let printed = host.journal("blixard-drain")?;
    ensure!(printed.matches("guest shut down").count() == shutdowns, "{printed}");
    Ok(())
}
