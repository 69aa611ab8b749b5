//! Flakes and builds that exceed their limits are stopped without affecting the daemon.

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::Context;
use super::guest::Guest;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::wait::{self, Seen};

/// Short enough for a scenario, long enough for a good flake on a busy machine.
const LIMITS: &str = "
[evaluation]
time_limit_s = 60
memory_max_mib = 512
output_max_mib = 4
allow_import_from_derivation = false
[builder]
timeout_s = 120
max_silent_s = 20
log_max_mib = 4
";

/// The fixture's VMs, and the text that each one's error must contain.
const REFUSED: [(&str, &[&str]); 16] = [
    ("loops", &["it took longer than 60 s", "evaluation.time_limit_s"]),
    ("recurses", &["stack overflow", "flake.nix:"]),
    ("eats", &["it needed more than 512 MiB of memory", "evaluation.memory_max_mib"]),
    ("doubles", &["it needed more than 512 MiB of memory", "evaluation.memory_max_mib"]),
    ("traces", &["it printed more than 4 MiB", "evaluation.output_max_mib"]),
    ("throws", &["it printed more than 4 MiB", "evaluation.output_max_mib"]),
    ("answers", &["it printed more than 4 MiB", "evaluation.output_max_mib"]),
    ("shadow", &["is forbidden in pure evaluation mode"]),
    ("state", &["is forbidden in pure evaluation mode"]),
    ("socket", &["is forbidden in pure evaluation mode"]),
    ("environment", &["the environment is empty"]),
    ("imports", &["allow-import-from-derivation"]),
    ("floods", &["its logs exceed 4 MiB", "builder.log_max_mib"]),
    ("fills", &["is left on the disk of the Nix store", "`blixard gc`"]),
    ("hangs", &["timed out after 20 seconds", "builder.max_silent_s"]),
    ("forks", &["timed out after 20 seconds", "builder.max_silent_s"]),
];

const UNITS: &str = "blixard-confined-*.service";
/// Lists the processes of all Nix build users.
const BUILDERS: &str = "ps -eo user:16=,args= | grep '^nixbld' || true";
/// Time for a stopped evaluation or build to disappear, even on a busy machine.
const STOP_LIMIT: Duration = Duration::from_mins(1);
/// Timeout for a rejection: the longest limit plus a margin.
const REFUSAL_LIMIT: Duration = Duration::from_secs(200);
/// Allowed memory growth of the daemon, which handles a few megabytes of messages at a time.
const GROWTH_MAX_KIB: u64 = 32 * 1024;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    // Small enough for a build to fill quickly.
    host.shell("mkdir -p /nix/store; mount -t tmpfs -o size=1g,mode=1775,gid=nixbld tmpfs /nix/store")?;
    host.install_single_node(&context.binaries()?, LIMITS)?;
    let guests = fixture::prepare(host, Fixture::Guests)?;
    host.run_ok(&["blixard", "deploy", &guests]).context("deploying a valid flake within the limits")?;
    let hostile = fixture::prepare(host, Fixture::Hostile)?;
    host.run_ok(&["blixard", "deploy", &format!("{hostile}#good")])?;

    let before = Daemon::look(host)?;
    let guests_before = guest_pids(host)?;
    for (vm, words) in REFUSED {
        refused(host, &hostile, vm, words).with_context(|| format!("VM {vm}"))?;
        ensure!(Daemon::look(host)?.pid == before.pid, "the daemon restarted after {vm}");
    }
    partial_output_is_deleted(host, &hostile)?;
    interrupt_stops_evaluation(host, &hostile)?;
    interrupt_stops_builders(host, &hostile)?;
    let after = Daemon::look(host)?;
    println!("daemon: {before} before, {after} after {} hostile deploys", REFUSED.len());
    ensure!(after.pid == before.pid, "the daemon restarted");
    ensure!(after.rss < before.rss + GROWTH_MAX_KIB, "the daemon's memory use grew too much");
    ensure!(after.peak < before.peak + GROWTH_MAX_KIB, "the daemon's peak memory use grew too much");
    ensure!(guest_pids(host)? == guests_before, "a guest was restarted");

    host.run_ok(&["blixard", "deploy", &guests]).context("deploying a valid flake afterwards")?;
    restarted_daemon_stops_orphaned_evaluation(host, &hostile)?;
    ensure!(guest_pids(host)? == guests_before, "a guest was restarted");
    Ok(())
}

/// Checks that deploying this VM fails by itself with the expected error.
fn refused(host: &Host, hostile: &str, vm: &str, words: &[&str]) -> anyhow::Result<()> {
    let flake = format!("{hostile}#{vm}");
    let (output, elapsed) =
        wait::timed(|| host.run_within(REFUSAL_LIMIT, &["blixard", "deploy", &flake], b""));
    let output = output?;
    let all = output.unexpected("printed the wrong error");
    let stderr = output.refused()?;
    for word in words {
        ensure!(stderr.contains(word), "{word:?} is not in the error: {all}");
    }
    let (left, gone) = wait::timed(|| nothing_is_left(host));
    left?;
    println!(
        "{vm:>12}: rejected after {:.1} s, cleaned up after {:.1} s more",
        elapsed.as_secs_f64(),
        gone.as_secs_f64()
    );
    Ok(())
}

/// Waits until no unit, process or builder remains, and nix-daemon has removed the build's files.
fn nothing_is_left(host: &Host) -> anyhow::Result<()> {
    let script = format!(
        "systemctl list-units --all --plain --no-legend '{UNITS}'
         if [ -d /sys/fs/cgroup/blixardbuild.slice ]; then
           find /sys/fs/cgroup/blixardbuild.slice -name cgroup.procs -exec cat {{}} + 2>/dev/null || true
         fi
         [ $(($(stat -f -c '%a * %S' /nix/store) >> 20)) -ge 512 ] || echo the store is still full
         {BUILDERS}"
    );
    host.await_no_output(STOP_LIMIT, &script)
}

/// Nix 2.34 leaves the output of an interrupted build in the store. Older versions do so only without a sandbox.
fn partial_output_is_deleted(host: &Host, hostile: &str) -> anyhow::Result<()> {
    let sandbox = |value: bool| {
        host.shell(&format!(
            "sed -i 's/^sandbox = .*/sandbox = {value}/' /etc/nix/nix.conf; systemctl restart nix-daemon.service"
        ))
    };
    sandbox(false)?;
    refused(host, hostile, "fills", &["is left on the disk of the Nix store"])
        .context("without a sandbox")?;
    sandbox(true).map(drop)
}

fn interrupt_stops_evaluation(host: &Host, hostile: &str) -> anyhow::Result<()> {
    begin_deploy(host, "interrupted", &format!("{hostile}#loops"))?;
    let (answer, elapsed) = wait::timed(|| host.run_ok(&["blixard", "vm", "list"]));
    answer.context("calling the daemon while a flake loops")?;
    println!("`vm list` while a flake loops: {} ms", elapsed.as_millis());
    host.run_ok(&["systemctl", "kill", "--signal=INT", "interrupted.service"])?;
    let (left, gone) = wait::timed(|| nothing_is_left(host));
    println!("evaluation ends {:.1} s after Ctrl-C", gone.as_secs_f64());
    left
}

fn interrupt_stops_builders(host: &Host, hostile: &str) -> anyhow::Result<()> {
    // The evaluation is too short to observe, so wait for the builder instead.
    host.shell(&format!(
        "systemd-run --unit=building --collect --setenv=HOME=/root blixard deploy '{hostile}#hangs'"
    ))?;
    wait::for_text("sleep infinity", STOP_LIMIT, || host.shell(BUILDERS))?;
    host.run_ok(&["systemctl", "kill", "--signal=INT", "building.service"])?;
    let (left, gone) = wait::timed(|| nothing_is_left(host));
    println!("builders end {:.1} s after Ctrl-C", gone.as_secs_f64());
    left
}

fn restarted_daemon_stops_orphaned_evaluation(host: &Host, hostile: &str) -> anyhow::Result<()> {
    let killed = Daemon::look(host)?;
    begin_deploy(host, "orphaned", &format!("{hostile}#loops"))?;
    // The client would repeat its deployment with the next daemon.
    host.shell(&format!("kill -KILL {}; systemctl kill --signal=KILL orphaned.service", killed.pid))?;
    wait::until("the daemon to restart", STOP_LIMIT, || {
        let answer = host.run(&["blixard", "status"])?;
        let is_back = Daemon::look(host).is_ok_and(|daemon| daemon.pid != killed.pid);
        let printed = answer.stderr.clone();
        Ok(if is_back && answer.ok().is_ok() { Seen::Done(()) } else { Seen::Instead(printed) })
    })?;
    nothing_is_left(host)
}

/// Starts a deployment in the background and waits until its evaluation runs.
fn begin_deploy(host: &Host, unit: &str, flake: &str) -> anyhow::Result<()> {
    let unit = format!("--unit={unit}");
    host.run_ok(&["systemd-run", &unit, "--collect", "--setenv=HOME=/root", "blixard", "deploy", flake])?;
    wait::until("the evaluation to start", STOP_LIMIT, || {
        let units = host.run_ok(&["systemctl", "list-units", "--all", "--plain", "--no-legend", UNITS])?;
        Ok(if units.trim().is_empty() { Seen::Instead("no unit".to_owned()) } else { Seen::Done(()) })
    })
}

/// The daemon's process; memory in KiB.
#[derive(Debug)]
struct Daemon {
    pid: String,
    rss: u64,
    peak: u64,
}

impl Daemon {
    fn look(host: &Host) -> anyhow::Result<Self> {
        let pid = host.main_pid("blixardd")?;
        Ok(Self { rss: host.memory_kib(&pid, "VmRSS")?, peak: host.memory_kib(&pid, "VmHWM")?, pid })
    }
}

impl std::fmt::Display for Daemon {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mib = |kib: u64| format!("{}.{} MiB", kib / 1024, kib % 1024 * 10 / 1024);
        write!(out, "rss {} (peak {})", mib(self.rss), mib(self.peak))
    }
}

fn guest_pids(host: &Host) -> anyhow::Result<Vec<Option<u32>>> {
    ["hello", "world"].into_iter().map(|name| Guest { host, name }.main_pid()).collect()
}
