//! Shared setup for failover scenarios: three nodes with every role, and a monitor of the VMs that they execute.
//!
//! All test hosts share one kernel, so their events can be compared on one clock.

pub(super) mod backup_restore;
pub(super) mod builder_killed;
pub(super) mod cluster_secrets;
pub(super) mod credentials;
pub(super) mod daemon_restart_short;
pub(super) mod drain;
pub(super) mod failover_paused;
pub(super) mod fast_rollback;
pub(super) mod fence_under_load;
pub(super) mod full_disk;
pub(super) mod host_only_node;
pub(super) mod host_shutdown;
pub(super) mod lose_founder;
pub(super) mod lost_host;
pub(super) mod one_becomes_three;
pub(super) mod recover_keeps_volumes;
mod runners;
pub(super) mod server_new_address;
pub(super) mod status;
pub(super) mod switch_reboot;
pub(super) mod task;
pub(super) mod two_machines;
pub(super) mod upgrade_from_released;
pub(super) mod volume_sticks;
mod watch;

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::Context;
use super::cluster::{Kind, start_cluster_with};
use super::guest::Guest;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::wait::{self, Seen};
use watch::{Span, Watch};

/// A generous timeout. On a busy machine an emulated guest takes a minute to boot, and some steps wait for two boots.
const LIMIT: Duration = Duration::from_mins(10);

/// A line of `[fencing]`. Without it, a restarted daemon extends its lease, which hides a late renewal and delays the
/// host's next failover.
const NO_EXTENSION: &str = "restart_lease_ms = 0\n";

/// The guests of [`Trio::with_guests`].
const GUESTS: [&str; 3] = ["one", "two", "three"];

/// A cluster of three nodes, each with every role.
struct Trio {
    hosts: Vec<Host>,
    watch: Watch,
}

impl Trio {
    /// Creates the cluster with a fencing profile, deploys a fixture, and waits until its VMs are healthy.
    fn with(context: &mut Context, profile: &str, fixture: Fixture, vms: &[&str]) -> anyhow::Result<Self> {
        Self::with_fencing(context, &format!("profile = \"{profile}\"\n{NO_EXTENSION}"), fixture, vms)
    }

    /// Like `with`, but takes the lines of `[fencing]`.
    fn with_fencing(
        context: &mut Context,
        fencing: &str,
        fixture: Fixture,
        vms: &[&str],
    ) -> anyhow::Result<Self> {
        let hosts = start_cluster_with(context, [Kind::AllRoles; 3], &format!("[fencing]\n{fencing}"))?;
        let [first, ..] = &hosts;
        for host in &hosts {
            build_everywhere(host, fixture, vms)?;
        }
        let flake = fixture::prepare(first, fixture)?;
        let trio = Self::watching(&hosts, &[])?;
        first.run_ok(&["blixard", "deploy", &flake])?;
        for vm in vms {
            await_healthy(first, vm)?;
        }
        Ok(trio)
    }

    /// Uses the default profile, and waits until one of [`GUESTS`] has booted on each host.
    fn with_guests(context: &mut Context) -> anyhow::Result<Self> {
        let trio = Self::with(context, "default", Fixture::ThreeGuests, &GUESTS)?;
        for name in GUESTS {
            Guest { host: trio.host(&trio.run_of(name)?.host)?, name }.await_boot_after(0)?;
        }
        Ok(trio)
    }

    /// Starts monitoring the hosts' VMs and the given taps.
    fn watching(hosts: &[Host], taps: &[&str]) -> anyhow::Result<Self> {
        Ok(Self { hosts: hosts.to_vec(), watch: Watch::over(hosts, taps)? })
    }

    fn host(&self, name: &str) -> anyhow::Result<&Host> {
        self.hosts.iter().find(|host| host.name() == name).with_context(|| format!("no host {name}"))
    }

    fn other_than(&self, host: &Host) -> anyhow::Result<&Host> {
        self.hosts.iter().find(|other| other.name() != host.name()).context("no other host")
    }

    /// Returns the current run of a VM.
    fn run_of(&self, vm: &str) -> anyhow::Result<Span> {
        let runs = self.watch.spans().into_iter().rev();
        let mut runs = runs.filter(|span| span.vm == vm && span.to.is_none());
        runs.next().with_context(|| format!("{vm} is not running"))
    }

    /// Like `run_of`, but waits: the monitor may see a new run later than the cluster.
    fn await_run(&self, vm: &str) -> anyhow::Result<Span> {
        wait::for_success(&format!("{vm} to be seen running"), LIMIT, || self.run_of(vm))
    }

    /// Waits until a VM runs on a host other than `than`.
    fn await_elsewhere(&self, vm: &str, than: &str) -> anyhow::Result<Span> {
        wait::until(&format!("{vm} to run on a host other than {than}"), LIMIT, || {
            let spans = self.watch.spans();
            let run = spans.iter().find(|span| span.vm == vm && span.host != than && span.to.is_none());
            Ok(run.cloned().map_or_else(|| Seen::Instead(format!("{spans:?}")), Seen::Done))
        })
    }

    /// Returns the run of a VM on the leader, or on a follower if `leads` is false.
    fn vm_on(&self, leads: bool, vms: &[&str]) -> anyhow::Result<Span> {
        let queried = self.hosts.first().context("no hosts")?;
        let leader = super::cluster::leader(&self.hosts, queried)?.name().to_owned();
        let runs = vms.iter().map(|vm| self.run_of(vm)).collect::<anyhow::Result<Vec<_>>>()?;
        let shown = format!("the leader is {leader}, runs: {runs:?}");
        runs.into_iter().find(|run| (run.host == leader) == leads).context(shown)
    }

    /// Lets `duration` pass, and checks that none of `runs` ends meanwhile.
    fn check_running_for(&self, duration: Duration, runs: &[&Span]) -> anyhow::Result<()> {
        let end = self.watch.now() + duration;
        wait::until("the time to pass", LIMIT, || {
            let spans = self.watch.spans();
            for run in runs {
                ensure!(spans.contains(run), "{} has stopped on {}: {spans:?}", run.vm, run.host);
            }
            Ok(if self.watch.now() >= end { Seen::Done(()) } else { Seen::Instead(String::new()) })
        })
    }

    /// Waits until a run has ended.
    fn await_end(&self, run: &Span) -> anyhow::Result<()> {
        wait::until(&format!("{} to stop on {}", run.vm, run.host), LIMIT, || {
            let spans = self.watch.spans();
            Ok(if spans.contains(run) { Seen::Instead(format!("{spans:?}")) } else { Seen::Done(()) })
        })
    }

    /// Returns the time at which a run has ended.
    fn end_of(&self, run: &Span) -> anyhow::Result<Duration> {
        let is_same = |span: &Span| span.vm == run.vm && span.host == run.host && span.from == run.from;
        let end = self.watch.spans().into_iter().find(is_same).and_then(|span| span.to);
        end.with_context(|| format!("{} still runs on {}", run.vm, run.host))
    }

    /// Checks that `run` is the only run of its VM on its host.
    fn check_not_restarted(&self, run: &Span) -> anyhow::Result<()> {
        let spans = self.watch.spans();
        let runs = spans.iter().filter(|span| span.vm == run.vm && span.host == run.host).count();
        ensure!(runs == 1, "the VM restarted on its old host: {spans:?}");
        Ok(())
    }

    /// Checks that no VM ever ran on two hosts at once.
    fn check_never_twice(&self) -> anyhow::Result<()> {
        self.check_never_twice_except(&[])
    }

    fn check_never_twice_except(&self, exempt: &[&str]) -> anyhow::Result<()> {
        let mut spans = self.watch.spans();
        spans.retain(|span| !exempt.contains(&span.vm.as_str()));
        for (at, one) in spans.iter().enumerate() {
            let others = spans.iter().skip(at + 1);
            for other in others.filter(|other| other.vm == one.vm && other.host != one.host) {
                ensure!(!one.overlaps(other), "{} ran twice: {one:?} and {other:?}", one.vm);
            }
        }
        Ok(())
    }
}

/// Returns the name of a host's current lease.
pub(super) fn lease_of(host: &Host) -> anyhow::Result<String> {
    let status = host.run_ok(&["cat", blixard_model::lease_watchdog::WATCHDOG_STATUS])?;
    Ok(status.split(' ').next().unwrap_or_default().to_owned())
}

fn await_healthy(queried: &Host, vm: &str) -> anyhow::Result<()> {
    Guest { host: queried, name: vm }.await_status("healthy").map(drop)
}

/// Waits for the event that a lost host has returned.
fn await_back(queried: &Host) -> anyhow::Result<()> {
    wait::for_text("node-back", LIMIT, || events_or_nothing(queried)).map(drop)
}

/// The cluster's events as JSON. Empty while the daemon does not respond.
fn events_or_nothing(queried: &Host) -> anyhow::Result<String> {
    Ok(queried.run(&["blixard", "events", "-o", "json", "--after", "0"])?.stdout)
}

/// Builds a fixture in the host's own store. The killed host could otherwise hold the only copy, and the measurements
/// should not include a transfer.
fn build_everywhere(host: &Host, fixture: Fixture, vms: &[&str]) -> anyhow::Result<()> {
    let flake = fixture::prepare(host, fixture)?;
    for vm in vms {
        let (attribute, link) = (format!("path:{flake}#microvms.{vm}"), format!("/root/keep-{vm}"));
        host.run_ok(&["nix", "build", "--offline", "--out-link", &link, &attribute])?;
    }
    Ok(())
}

/// Prints the time between two instants of the monitor.
fn figure(what: &str, from: Duration, to: Duration) {
    println!("     {what}: {:.2} s", to.saturating_sub(from).as_secs_f64());
}

/// Waits until every host's lease has been renewed, so that the next fault starts from a full lease.
fn await_renewed(hosts: &[Host]) -> anyhow::Result<()> {
    let status = |host: &Host| host.run_ok(&["cat", blixard_model::lease_watchdog::WATCHDOG_STATUS]);
    let before = hosts.iter().map(status).collect::<anyhow::Result<Vec<_>>>()?;
    hosts.iter().zip(before).try_for_each(|(host, before)| {
        wait::until("a lease to be renewed", LIMIT, || {
            let now = status(host)?;
            Ok(if now == before { Seen::Instead(now) } else { Seen::Done(()) })
        })
    })
}
