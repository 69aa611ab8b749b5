//! Tests the test hosts themselves, which all other scenarios rely on.

use anyhow::ensure;

use super::Context;
use crate::host::Host;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let test_cluster = context.test_cluster(2)?;
    let (first, second) = (test_cluster.host(0)?, test_cluster.host(1)?);
    no_unit_has_failed(first)?;
    nix_builds_in_the_sandbox(first)?;

    let ping = format!("ping -c1 -W2 {}", second.name());
    // A bridge port only starts forwarding shortly after its link is up.
    first.await_success(&ping)?;
    test_cluster.cut(second)?;
    first.shell(&format!("! {ping}"))?;
    test_cluster.reconnect(second)?;
    first.await_success(&ping)?;

    crash_keeps_only_disk(first, second)?;
    second.shutdown()?;
    ensure!(second.run(&["true"]).is_err(), "a host that is shut down still runs commands");

    let first = first.clone();
    context.end_clusters()?;
    ensure!(first.run(&["true"]).is_err(), "a host outlived its test cluster");
    Ok(())
}

fn no_unit_has_failed(host: &Host) -> anyhow::Result<()> {
    let failed = host.run_ok(&["systemctl", "--failed", "--plain", "--no-legend"])?;
    ensure!(failed.trim().is_empty(), "units failed: {failed}");
    Ok(())
}

fn nix_builds_in_the_sandbox(host: &Host) -> anyhow::Result<()> {
    let outside = "derivation { name = \"o\"; system = \"x86_64-linux\"; builder = \"/bin/sh\"; \
                   args = [ \"-c\" \"ls /root /etc/shadow || echo shut > $out\" ]; }";
    host.write("/root/outside.nix", outside, 0o644)?;
    host.run_ok(&["nix", "build", "--no-link", "--impure", "--file", "/root/outside.nix"])?;
    Ok(())
}

fn crash_keeps_only_disk(first: &Host, second: &Host) -> anyhow::Result<()> {
    let boot = |host: &Host| {
        host.run_ok(&["systemctl", "show", "--value", "--property=UserspaceTimestampMonotonic"])
    };
    let (first_boot, second_boot) = (boot(first)?, boot(second)?);
    second.write("/var/lib/kept", "kept", 0o600)?;
    second.kill()?;
    ensure!(second.run(&["true"]).is_err(), "a crashed host still runs commands");
    second.boot()?;
    ensure!(second.run_ok(&["cat", "/var/lib/kept"])? == "kept", "the disk did not survive");
    ensure!(boot(second)? != second_boot, "the crashed host did not boot again");
    ensure!(boot(first)? == first_boot, "the crash hit the other host");
    Ok(())
}
