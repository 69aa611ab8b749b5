//! Tests the test hosts themselves, which all other scenarios rely on.

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::Context;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::wait::{self, Seen};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let test_cluster = context.test_cluster(2)?;
    let (first, second) = (test_cluster.host(0)?, test_cluster.host(1)?);
    systemd_works(first)?;
    nix_builds_in_the_sandbox(first)?;
    guest_boots(first)?;

    let ping = ["ping", "-c1", "-W2", second.name()];
    // A bridge port only starts forwarding shortly after its link is up.
    let reached = || {
        wait::until("a ping to be answered", Duration::from_mins(1), || {
            Ok(first.run_ok(&ping).map_or_else(|error| Seen::Instead(format!("{error:#}")), Seen::Done))
        })
    };
    reached()?;
    test_cluster.cut(second)?;
    first.run(&ping)?.refused()?;
    test_cluster.reconnect(second)?;
    reached()?;

    crash_keeps_only_disk(first, second)?;
    second.shutdown()?;
    ensure!(second.run(&["true"]).is_err(), "a host that is shut down still runs commands");

    let first = first.clone();
    context.end_clusters()?;
    ensure!(first.run(&["true"]).is_err(), "a host outlived its test cluster");
    Ok(())
}

fn systemd_works(host: &Host) -> anyhow::Result<()> {
    let failed = host.run_ok(&["systemctl", "--failed", "--plain", "--no-legend"])?;
    ensure!(failed.trim().is_empty(), "units failed: {failed}");
    let bus = [
        "busctl",
        "get-property",
        "org.freedesktop.systemd1",
        "/org/freedesktop/systemd1",
        "org.freedesktop.systemd1.Manager",
        "Version",
    ];
    ensure!(host.run_ok(&bus)?.starts_with("s \"257"), "systemd does not respond on D-Bus");
    let transient =
        ["systemd-run", "--wait", "--pipe", "--quiet", "--unit=transient-probe", "cat", "/proc/self/cgroup"];
    let cgroup = host.run_ok(&transient)?;
    // With hybrid cgroups, there are also v1 lines.
    ensure!(
        cgroup.lines().any(|line| line == "0::/system.slice/transient-probe.service"),
        "a transient unit runs in {cgroup}"
    );
    Ok(())
}

fn nix_builds_in_the_sandbox(host: &Host) -> anyhow::Result<()> {
    let sleepers = fixture::prepare(host, Fixture::Sleepers(2))?;
    let installable = format!("path:{sleepers}#microvms.sleeper-2");
    let build = ["nix", "build", "--no-link", "--print-out-paths", "--no-write-lock-file", &installable];
    // Through the daemon, as an unprivileged client would.
    let out = host.run_ok(&[&["env", "NIX_REMOTE=daemon"], &build[..]].concat())?;
    host.run_ok(&["test", "-x", &format!("{}/bin/microvm-run", out.trim())])?;

    let broken = fixture::prepare(host, Fixture::FailingBuild)?;
    let printed = host
        .run(&["nix", "build", "--no-link", "-L", &format!("path:{broken}#microvms.broken")])?
        .refused()?;
    ensure!(
        printed.contains("the fixture fails on purpose"),
        "the build failed for another reason: {printed}"
    );
    let throws = fixture::prepare(host, Fixture::EvaluationError)?;
    let printed = host.run(&["nix", "eval", &format!("path:{throws}#microvms.broken.drvPath")])?.refused()?;
    ensure!(
        printed.contains("the fixture throws on purpose"),
        "the evaluation failed for another reason: {printed}"
    );

    let outside = "derivation { name = \"o\"; system = \"x86_64-linux\"; builder = \"/bin/sh\"; \
                   args = [ \"-c\" \"ls /root /etc/shadow || echo shut > $out\" ]; }";
    host.write("/root/outside.nix", outside, 0o644)?;
    host.run_ok(&["nix", "build", "--no-link", "--impure", "--file", "/root/outside.nix"])?;
    Ok(())
}

fn guest_boots(host: &Host) -> anyhow::Result<()> {
    let guests = fixture::prepare(host, Fixture::Guests)?;
    let installable = format!("path:{guests}#microvms.hello.blixard");
    let json = host.run_ok(&["nix", "eval", "--json", "--no-write-lock-file", &installable])?;
    blixard_model::legacy::read(&serde_json::from_str(&json)?).context("the fixture's spec is invalid")?;
    let build =
        format!("nix build --out-link /root/hello --no-write-lock-file 'path:{guests}#microvms.hello'");
    host.shell(&build)?;
    host.run_ok(&[
        "systemd-run",
        "--quiet",
        "--unit=hello",
        "--setenv=BLIXARD_GENERATION=7",
        "/root/hello/bin/microvm-run",
    ])?;
    wait::until("the guest to boot", Duration::from_mins(5), || {
        let journal = host.journal("hello")?;
        let printed = journal.contains("blixard-guest hello generation 7 boot ");
        Ok(if printed { Seen::Done(()) } else { Seen::Instead(journal) })
    })?;
    host.run_ok(&["systemctl", "stop", "hello"]).map(drop)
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
