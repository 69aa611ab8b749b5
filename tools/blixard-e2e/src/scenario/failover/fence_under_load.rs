//! Fencing under every condition known to delay it. Even if the daemon, the lease watchdog or PID 1 is stalled, the
//! host's VMs must be gone within L + G of the last granted heartbeat.

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::{NO_EXTENSION, Trio, await_healthy, lease_of};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_voters, form, join_with};
use crate::scenario::guest::Guest;
use crate::wait::{self, Seen};

const VMS: [&str; 2] = ["fenced-1", "fenced-2"];
const TAPS: [&str; 2] = ["vm-fenced-1", "vm-fenced-2"];
/// Everything that must end with the lease, including the first VM's virtiofsd.
const FENCED: [&str; 5] = [VMS[0], VMS[1], "fenced-1-fs", TAPS[0], TAPS[1]];
/// A VM with `onPartition = "keep"`.
const KEPT: &str = "kept";

/// The default profile's lease duration (L), grace period (G) and heartbeat timeout (W).
const L: Duration = Duration::from_secs(6);
const G: Duration = Duration::from_secs(1);
const W: Duration = Duration::from_millis(7500);

const LIMIT: Duration = Duration::from_mins(1);

/// Hypervisors that hold a tap and have a helper in a separate session, constrained to one labelled host. One has a
/// shared directory, and one keeps running in a partition.
const FLAKE: &str = r#"{
  outputs = { self }: let
    constraints = [ { label = "fenced"; operator = "in"; values = [ "yes" ]; } ];
    vm = name: number: more: let
      blixard = {
        schema = 1;
        kvm = "unused";
        health.activeForMs = 0;
        resources = { vcpus = 1; memoryMib = 128; };
        interfaces = [ { kind = "tap"; id = "vm-${name}"; mac = "02:00:00:00:00:0${number}"; } ];
        placement = { inherit constraints; };
      } // more;
    in derivation {
      name = "microvm-${name}";
      system = "x86_64-linux";
      builder = "/bin/sh";
      tap = "tap,id=net,ifname=vm-${name},script=no,downscript=no";
      args = [ "-euc" ''
        export PATH=/usr/bin:/bin
        mkdir -p $out/bin
        {
          echo '#!/bin/sh'
          echo '/usr/bin/setsid /usr/bin/sleep infinity &'
          echo "exec /usr/bin/qemu-system-x86_64 -M none -nographic -monitor none -serial none -netdev $tap"
        } > $out/bin/microvm-run
        chmod 755 $out/bin/microvm-run
      '' ];
    } // { inherit blixard; };
  in {
    microvms.fenced-1 = vm "fenced-1" "1" {
      shares = [ { tag = "store"; source = "/nix/store"; protocol = "virtiofs"; socket = "store.sock"; } ];
    };
    microvms.fenced-2 = vm "fenced-2" "2" { };
    microvms.kept = vm "kept" "3" { placement = { inherit constraints; onPartition = "keep"; }; };
  };
}
"#;

/// The load unit, which is repeatedly started 200 times at once.
const LOAD_UNIT: &str = "[Service]\nType=exec\nExecStart=/usr/bin/sleep infinity\n";
const STARTS: &str = "systemctl start load@{1..200}.service; systemctl stop 'load@*.service'";
const RELOADS: &str = "systemctl daemon-reload";

/// The process that is stalled or killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    /// The daemon is stopped, so the lease is not renewed.
    Daemon,
    /// The lease watchdog is stopped while the daemon runs, so it cannot kill at the deadline.
    Watchdog,
    /// The lease watchdog is killed before the lease expires.
    WatchdogKilled,
}

struct Fault {
    name: &'static str,
    victim: Victim,
    /// A shell command that runs in a loop during the fault.
    load: Option<&'static str>,
    pid1_stalled: bool,
    watchdogs: &'static str,
}

impl Fault {
    const fn of(name: &'static str, victim: Victim) -> Self {
        Self { name, victim, load: None, pid1_stalled: false, watchdogs: "yes" }
    }
}

const FAULTS: [Fault; 8] = [
    Fault::of("daemon stalled", Victim::Daemon),
    Fault { load: Some(STARTS), ..Fault::of("daemon stalled, 200 units starting", Victim::Daemon) },
    Fault { load: Some(RELOADS), ..Fault::of("daemon stalled, systemd reloading", Victim::Daemon) },
    Fault { pid1_stalled: true, ..Fault::of("daemon stalled, PID 1 stalled for 3 s", Victim::Daemon) },
    Fault { watchdogs: "no", ..Fault::of("daemon stalled, no service watchdogs", Victim::Daemon) },
    Fault::of("lease watchdog stalled", Victim::Watchdog),
    Fault { watchdogs: "no", ..Fault::of("lease watchdog stalled, no service watchdogs", Victim::Watchdog) },
    Fault::of("lease watchdog killed", Victim::WatchdogKilled),
];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.hosts::<3>()?;
    let [queried, second, host] = &hosts;
    let fencing = format!("[fencing]\n{NO_EXTENSION}");
    form(&binaries, &[(queried, Kind::AllRoles), (second, Kind::AllRoles)], &fencing)?;
    // Only this host has the label that the VMs require.
    join_with(
        host,
        &binaries,
        queried,
        Kind::AllRoles,
        &format!("[node.labels]\nfenced = \"yes\"\n{fencing}"),
    )?;
    await_voters(queried, 3)?;
    queried.write("/root/fenced/flake.nix", FLAKE, 0o644)?;
    host.write("/etc/systemd/system/load@.service", LOAD_UNIT, 0o644)?;
    host.run_ok(&["systemctl", "daemon-reload"])?;
    let trio = Trio::watching(&hosts, &TAPS)?;
    queried.run_ok(&["blixard", "deploy", "/root/fenced"])?;
    await_healthy(queried, KEPT)?;
    let kept = Guest { host, name: KEPT };
    let process = kept.main_pid()?.context("the `keep` VM is not running")?;
    for fault in &FAULTS {
        await_all_running(&trio, queried)?;
        inject(&trio, host, fault).context(fault.name)?;
        let now = kept.main_pid()?;
        ensure!(
            now == Some(process),
            "{}: the `keep` VM's process changed from {process} to {now:?}",
            fault.name
        );
    }
    await_all_running(&trio, queried)?;
    restart_for_less_than_a_lease(&trio, host)
}

/// Waits until all monitored VMs, helpers and taps exist.
fn await_all_running(trio: &Trio, queried: &Host) -> anyhow::Result<()> {
    for vm in VMS {
        await_healthy(queried, vm)?;
    }
    wait::until("everything in FENCED to be running", LIMIT, || {
        let whole = FENCED.iter().all(|name| trio.run_of(name).is_ok());
        Ok(if whole { Seen::Done(()) } else { Seen::Instead(format!("{:?}", trio.watch.spans())) })
    })
}

/// Injects the fault, waits for the fence, and restores the host.
fn inject(trio: &Trio, host: &Host, fault: &Fault) -> anyhow::Result<()> {
    host.run_ok(&["systemctl", "service-watchdogs", fault.watchdogs])?;
    let unit = if fault.victim == Victim::Daemon { "blixardd" } else { "blixard-lease" };
    let process = &host.main_pid(unit)?;
    let load = fault.load.map(|load| Load::begin(host, load)).transpose()?;
    let begun = trio.watch.now();
    // Signal directly, because PID 1 may be busy.
    match fault.victim {
        Victim::Daemon | Victim::Watchdog => host.run_ok(&["kill", "-STOP", process])?,
        Victim::WatchdogKilled => host.run_ok(&["systemctl", "kill", "--signal=KILL", unit])?,
    };
    let end = match fault.victim {
        Victim::WatchdogKilled => begun,
        Victim::Daemon | Victim::Watchdog => deadline(trio, host)?,
    };
    if fault.pid1_stalled {
        let stop = end.saturating_sub(Duration::from_secs(1));
        await_instant(trio, stop)?;
        host.signal_init("STOP")?;
        await_instant(trio, stop + Duration::from_secs(3))?;
        host.signal_init("CONT")?;
    }
    let gone = gone(trio, host, begun)?;
    if let Some(load) = load {
        load.end()?;
    }
    if fault.victim == Victim::Daemon {
        await_no_taps(host)?;
        host.run_ok(&["kill", "-CONT", process])?;
    }
    check_delay(fault, end, gone)
}

/// The fenced VMs' taps must be removed although the daemon is stalled. The `keep` VM's tap must stay.
fn await_no_taps(host: &Host) -> anyhow::Result<()> {
    wait::until("only the fenced VMs' taps to be removed", LIMIT, || {
        let links = host.run_ok(&["ip", "-brief", "link", "show"])?;
        let done = links.contains("vm-kept") && !TAPS.iter().any(|tap| links.contains(tap));
        Ok(if done { Seen::Done(()) } else { Seen::Instead(links) })
    })
}

/// Returns the deadline of the current lease, which is no longer renewed.
fn deadline(trio: &Trio, host: &Host) -> anyhow::Result<Duration> {
    // Let a renewal that is in flight arrive.
    await_instant(trio, trio.watch.now() + Duration::from_millis(200))?;
    let status = std::fs::read_to_string(host.see(blixard_model::lease_watchdog::WATCHDOG_STATUS)?)?;
    let until = status.trim().rsplit(' ').next().and_then(|ms| ms.parse().ok());
    let until = until.with_context(|| format!("invalid lease watchdog status {status:?}"))?;
    Ok(trio.watch.at_boot_time(Duration::from_millis(until)))
}

fn await_instant(trio: &Trio, at: Duration) -> anyhow::Result<()> {
    wait::until("an instant", LIMIT, || {
        let now = trio.watch.now();
        Ok(if now >= at { Seen::Done(()) } else { Seen::Instead(format!("{now:?}")) })
    })
}

/// Waits until everything fenced that ran at `begun` has ended, and returns the time of the last exit.
fn gone(trio: &Trio, host: &Host, begun: Duration) -> anyhow::Result<Duration> {
    wait::until("everything to be gone", LIMIT, || {
        let mut spans = trio.watch.spans();
        spans.retain(|span| !span.vm.starts_with(KEPT));
        let ran = spans.iter().filter(|span| span.host == host.name() && span.from < begun);
        let ends: Option<Vec<Duration>> =
            ran.filter(|span| span.to.is_none_or(|to| to >= begun)).map(|span| span.to).collect();
        Ok(match ends {
            Some(ends) if ends.len() == FENCED.len() => {
                Seen::Done(ends.into_iter().max().unwrap_or_default())
            }
            _ => Seen::Instead(format!("{spans:?}")),
        })
    })
}

fn check_delay(fault: &Fault, end: Duration, gone: Duration) -> anyhow::Result<()> {
    let ms = |from: Duration, to: Duration| (to.as_secs_f64() - from.as_secs_f64()) * 1000.0;
    let from = if fault.victim == Victim::WatchdogKilled { "the kill" } else { "L" };
    println!("     {}: all gone {:.0} ms after {from}", fault.name, ms(end, gone));
    ensure!(gone <= end + G, "fencing took longer than G after {from}");
    let sent = end.saturating_sub(if fault.victim == Victim::WatchdogKilled { Duration::ZERO } else { L });
    ensure!(gone < sent + W, "a leader could have declared the host lost before it was fenced");
    Ok(())
}

/// A command that runs in a loop on a host.
struct Load {
    host: Host,
    thread: std::thread::JoinHandle<anyhow::Result<String>>,
}

const LOAD_OVER: &str = "/run/load-over";

impl Load {
    fn begin(host: &Host, command: &str) -> anyhow::Result<Self> {
        host.run_ok(&["rm", "-f", LOAD_OVER])?;
        let script = format!("while [ ! -e {LOAD_OVER} ]; do {command}; done");
        let there = host.clone();
        Ok(Self { host: host.clone(), thread: std::thread::spawn(move || there.shell(&script)) })
    }

    fn end(self) -> anyhow::Result<()> {
        self.host.run_ok(&["touch", LOAD_OVER])?;
        self.thread.join().map_err(|_| anyhow::anyhow!("the load panicked"))?.map(drop)
    }
}

fn restart_for_less_than_a_lease(trio: &Trio, host: &Host) -> anyhow::Result<()> {
    let (before, lease) = (trio.watch.spans(), lease_of(host)?);
    host.run_ok(&["systemctl", "restart", "blixardd"])?;
    await_voters(host, 3)?;
    ensure!(lease_of(host)? == lease, "the lease expired");
    ensure!(trio.watch.spans() == before, "a daemon restart affected a VM: {:?}", trio.watch.spans());
    Ok(())
}
