//! Temporary loss of disk space, D-Bus or the Nix daemon.

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::Context;
use super::bad_input::{Baseline, Expected, check};
use super::cluster::text;
use super::guest::Guest;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::wait::{self, Seen};

const LIMIT: Duration = Duration::from_mins(3);
const EVALUATIONS: &str = "blixard-confined-evaluate-*.service";
const DATA: &str = "/var/lib/blixard";
const STOP_BUS: [&str; 4] = ["systemctl", "stop", "dbus.service", "dbus.socket"];
const START_BUS: [&str; 4] = ["systemctl", "start", "dbus.socket", "dbus.service"];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    host.shell(&format!("mkdir -p {DATA}; mount -t tmpfs -o size=12M,mode=755 tmpfs {DATA}"))?;
    host.install_blixard(&context.binaries()?)?;
    fixture::deploy(host, Fixture::Sleepers(1))?;
    let guests = Baseline::without_daemon(host)?;

    for (name, scene) in [
        ("no Nix daemon", without_nix_daemon as fn(&Host) -> anyhow::Result<()>),
        ("a full store", with_full_store),
        ("a hung D-Bus", with_hung_bus),
        ("a restarted D-Bus", with_restarted_bus),
        ("no D-Bus", without_bus),
        ("a full data directory", with_full_data_dir),
    ] {
        // Stop at the first failure, because it leaves the host in a state that would fail the later cases too.
        scene(host).and_then(|()| check_recovered(&guests, host)).context(name)?;
    }
    Ok(())
}

/// Checks that the first sleeper was unaffected and that deployments work again.
fn check_recovered(before: &Baseline, host: &Host) -> anyhow::Result<()> {
    before.runs_on(host)?;
    fixture::deploy(host, Fixture::Sleepers(2)).context("deploying afterwards")?;
    host.run_ok(&["blixard", "vm", "delete", "sleeper-2"]).map(drop)
}

fn without_nix_daemon(host: &Host) -> anyhow::Result<()> {
    host.shell("id alice 2>/dev/null || useradd --create-home --groups blixard,nix-users alice")?;
    let flake = fixture::prepare(host, Fixture::Sleepers(1))?;
    host.shell(&format!(
        "rm -rf /home/alice/flake; cp -r {flake} /home/alice/flake; chown -R alice /home/alice/flake"
    ))?;
    let deploy =
        ["runuser", "--user", "alice", "--", "blixard", "deploy", "/home/alice/flake", "--take-over"];
    host.run_ok(&deploy).context("deploying as a group member")?;
    let before = Baseline::of(host)?;

    host.run_ok(&["systemctl", "stop", "nix-daemon.socket", "nix-daemon.service"])?;
    let hint = "systemctl status nix-daemon.socket";
    let refused =
        check(&host.run(&deploy)?, &Expected { code: 7, mentions: &["cannot connect to socket"], hint });
    let kept = before.is_kept(host);
    host.run_ok(&["systemctl", "start", "nix-daemon.socket"])?;
    refused.and(kept)?;
    host.run_ok(&deploy).context("after the Nix daemon restarted")?;
    host.run_ok(&["blixard", "deploy", &flake, "--take-over"]).context("taking the VM back").map(drop)
}

/// The exit code and the hint are the same whether the build or the daemon notices first.
fn with_full_store(host: &Host) -> anyhow::Result<()> {
    // A request larger than the tmpfs fails without allocating, so the daemon never sees a full disk.
    let at_once = "/usr/bin/fallocate --length 32M $out";
    overfills(host, at_once, &["building /nix/store/", "No space left on device"])
        .context("when the build notices")?;
    let stubborn = "/usr/bin/head -c 32M /dev/zero > $out || /usr/bin/sleep infinity";
    overfills(host, stubborn, &["is left on the disk of the Nix store"]).context("when the daemon notices")
}

/// Runs a build on a store with 4 MB of free space.
fn overfills(host: &Host, script: &str, mentions: &[&str]) -> anyhow::Result<()> {
    let before = Baseline::of(host)?;
    let big = r#"{ outputs = { self }: {
      microvms.big = derivation { name = "microvm-big"; system = "x86_64-linux"; builder = "/bin/sh"; args = [ "-euc" "SCRIPT" ]; }
        // { blixard = { schema = 1; resources = { vcpus = 1; memoryMib = 16; }; }; };
    }; }"#;
    host.write("/root/big/flake.nix", big.replace("SCRIPT", script), 0o644)?;
    host.shell(
        "mkdir -p /full; mount -t tmpfs -o size=4M tmpfs /full; mkdir /full/upper /full/work; \
         mount -t overlay overlay -o lowerdir=/nix/store,upperdir=/full/upper,workdir=/full/work /nix/store; \
         systemctl reset-failed; systemctl restart nix-daemon.service",
    )?;
    let output = host.run(&["blixard", "deploy", "/root/big"]);
    host.shell(
        "systemctl stop nix-daemon.service; umount -l /nix/store /full; systemctl start nix-daemon.socket",
    )?;
    // The database still lists a source that was on the overlay.
    host.shell("nix-store --verify --check-contents --repair >/dev/null 2>&1 || nix-store --verify 2>/dev/null || true")?;
    check(&output?, &Expected { code: 6, mentions, hint: "`blixard gc`" })?;
    before.is_kept(host)
}

/// A deployment waits for a hung bus, which evaluation needs, and succeeds once it resumes.
fn with_hung_bus(host: &Host) -> anyhow::Result<()> {
    let flake = fixture::prepare(host, Fixture::Sleepers(3))?;
    host.run_ok(&["systemctl", "kill", "--signal=SIGSTOP", "dbus.service"])?;
    let repair = ["systemctl", "kill", "--signal=SIGCONT", "dbus.service"];
    check_succeeded(&deploy_meanwhile(host, &flake, "evaluating", &repair)?)?;
    forget(host)
}

/// A deployment waits for a missing bus, and retries an evaluation during which the bus restarts.
fn with_restarted_bus(host: &Host) -> anyhow::Result<()> {
    let flake = fixture::prepare(host, Fixture::Sleepers(4))?;
    host.run_ok(&STOP_BUS)?;
    check_succeeded(&deploy_meanwhile(host, &flake, "evaluating", &START_BUS)?).context("without a bus")?;

    // The evaluation must outlast the bus restart.
    let slow = "let spin = depth: if depth == 0 then 0 else builtins.foldl' (_: _: spin (depth - 1)) 0 \
        (builtins.genList (i: i) 250); in builtins.seq (spin 3) 4";
    host.write(&format!("{flake}/count.nix"), slow, 0o644)?;
    begin_deploy(host, &flake)?;
    wait::until("the evaluation to run", LIMIT, || {
        let units = host.run_ok(&["systemctl", "list-units", "--plain", "--no-legend", EVALUATIONS])?;
        Ok(if units.is_empty() { Seen::Instead(deploy_log(host)?) } else { Seen::Done(()) })
    })?;
    host.run_ok(&["systemctl", "restart", "dbus.service"])?;
    check_succeeded(&await_end(host)?).context("on a new bus")?;
    // The abandoned evaluation is stopped in the background.
    host.await_no_output(LIMIT, &format!("systemctl list-units --all --plain --no-legend '{EVALUATIONS}'"))?;
    host.run_ok(&["blixard", "vm", "delete", "sleeper-4"])?;
    forget(host)
}

/// Without a bus no VM can start, and the deployment fails at its timeout at the latest. The flake is already built, so
/// only the start needs the bus.
fn without_bus(host: &Host) -> anyhow::Result<()> {
    let flake = fixture::deploy(host, Fixture::Sleepers(3))?;
    forget(host)?;
    host.run_ok(&STOP_BUS)?;
    let ended = deploy_meanwhile(host, &flake, "starting on", &START_BUS)?;
    let errors = ended.lines().filter(|line| line.starts_with("error")).count();
    ensure!(
        ended.contains("exit 0") && errors == 0 || ended.contains("exit 8") && errors == 1,
        "the deploy ended with:\n{ended}"
    );
    for name in ["sleeper-2", "sleeper-3"] {
        Guest { host, name }.await_status("healthy")?;
    }
    forget(host)
}

fn check_succeeded(output: &str) -> anyhow::Result<()> {
    ensure!(output.contains("exit 0") && !output.contains("error"), "the deploy ended with:\n{output}");
    Ok(())
}

fn forget(host: &Host) -> anyhow::Result<()> {
    host.run_ok(&["blixard", "vm", "delete", "sleeper-2"])?;
    host.run_ok(&["blixard", "vm", "delete", "sleeper-3"]).map(drop)
}

/// Deploys, runs `repair` once the output contains `far`, and returns the whole output.
fn deploy_meanwhile(host: &Host, flake: &str, far: &str, repair: &[&str]) -> anyhow::Result<String> {
    begin_deploy(host, flake)?;
    let under_way = wait::for_text(far, LIMIT, || deploy_log(host));
    host.run_ok(repair)?;
    under_way?;
    await_end(host)
}

fn begin_deploy(host: &Host, flake: &str) -> anyhow::Result<()> {
    let script = format!(
        "rm -f /root/deploy.log /root/ended; \
         setsid sh -c 'blixard deploy {flake} > /root/deploy.log 2>&1; echo exit $? > /root/ended' \
         </dev/null >/dev/null 2>&1 &"
    );
    host.shell(&script).map(drop)
}

fn deploy_log(host: &Host) -> anyhow::Result<String> {
    host.shell("cat /root/deploy.log 2>/dev/null || true")
}

fn await_end(host: &Host) -> anyhow::Result<String> {
    wait::until("the deploy to end", LIMIT, || {
        let ended = host.shell("cat /root/ended 2>/dev/null || true")?;
        let printed = deploy_log(host)?;
        Ok(if ended.is_empty() { Seen::Instead(printed) } else { Seen::Done(printed + &ended) })
    })
}

/// When the log cannot be written, the daemon rejects the first change that it cannot make durable. Acknowledged
/// changes survive. It takes hundreds of calls to use up the log's preallocated space.
fn with_full_data_dir(host: &Host) -> anyhow::Result<()> {
    fixture::deploy(host, Fixture::Sleepers(2))?;
    // The truncation frees the log's reserve beyond its end, which would outlast all the calls.
    host.shell(&format!("truncate --size=+0 {DATA}/log; head -c 100M /dev/zero > {DATA}/filler || true"))?;
    let calls = "echo running > /root/acknowledged; \
         for round in $(seq 5000); do for verb in stop start; do \
           if blixard vm $verb --no-wait sleeper-2 > /dev/null 2> /root/refusal; then \
             case $verb in stop) echo stopped ;; start) echo running ;; esac > /root/acknowledged; \
           else echo \"$verb $?\" | cat - /root/refusal; exit; fi; \
         done; done; echo nothing was refused";
    let printed = host.shell_within(Duration::from_mins(20), calls)?.ok()?;
    let refusal = printed.split_once('\n').map_or(("", ""), |(first, rest)| (first, rest));
    let (verb, code) = refusal.0.split_once(' ').unwrap_or_default();
    ensure!(matches!(code, "3" | "6"), "expected exit code 3 or 6 with a full disk: {printed}");
    let errors = refusal.1.lines().filter(|line| line.starts_with("error")).count();
    ensure!(errors == 1 && refusal.1.contains("hint: "), "expected one error with a hint: {printed}");
    let recent = ["journalctl", "--no-pager", "--output=cat", "--lines=60", "--unit=blixardd"];
    let journal = wait::for_text("No space left on device", LIMIT, || host.run_ok(&recent))?;

    let acknowledged = host.run_ok(&["cat", "/root/acknowledged"])?.trim().to_owned();
    let requested = if verb == "stop" { "stopped" } else { "running" };
    host.shell(&format!(
        "rm {DATA}/filler; systemctl reset-failed blixardd.service; systemctl restart blixardd.service"
    ))
    .with_context(|| format!("the daemon failed to restart:\n{journal}"))?;
    let shown = Guest { host, name: "sleeper-2" }.shown()?;
    let desired = text(&shown, "desired");
    // The rejected change may or may not have been written. The acknowledged one must have been.
    ensure!(
        desired == acknowledged || desired == requested,
        "{acknowledged} was acknowledged and {requested} was rejected, but the desired state is {desired}"
    );
    host.run_ok(&["blixard", "vm", "start", "sleeper-2"])?;
    host.run_ok(&["blixard", "vm", "delete", "sleeper-2"]).map(drop)
}
