//! `start-storm`: one host starts 200 VMs at once, as after a reboot.
//!
//! The runners only sleep. The daemon is started while no unit runs, and is granted all of them. The baseline
//! (`blixard-bench bare-starts`) runs without the daemon and makes bare `StartTransientUnit` calls with the same
//! settings and concurrency, on one connection. Each rate comes from systemd's
//! timestamps, from the first unit that began starting to the last that became active.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use blixard_e2e::Workspace;
use blixard_e2e::fixture::{self, Fixture};
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::image::Image;
use blixard_e2e::step;
use blixard_e2e::test_cluster::{Lifetime, TestCluster};
use blixard_e2e::wait::{self, Seen};

use super::outcome::{Better, Rounds, alternate};
use super::{Bench, Outcome};

pub(crate) const BENCH: Bench = Bench {
    name: "start-storm",
    measures: "200 VMs on one host: units started per second, compared with bare StartTransientUnit calls",
    run,
};

const VMS: usize = 200;
const ROUNDS: u32 = 3;
const LIMIT: Duration = Duration::from_mins(3);
const HELPER: &str = "/usr/local/bin/blixard-bench";

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    step::build_release(workspace)?;
    step::build_release_programs(workspace, &["blixard-bench"])?;
    step::say("profile: release (as shipped); VMs: health.activeForMs = 0");
    let image = Image::ready(workspace, &mut step::say)?;
    let test_cluster = TestCluster::start(workspace, &image, 1, Lifetime::Attached)?;
    let outcome = measure(test_cluster.host(0)?, &Binaries::released(workspace)?);
    outcome.and_then(|outcome| test_cluster.end().map(|()| outcome))
}

fn measure(host: &Host, binaries: &Binaries) -> anyhow::Result<Outcome> {
    // Each VM requests a core, as mostly idle guests do.
    let config = format!("[node]\nname = \"{}\"\n[host]\ncpu_overcommit = 200\n", host.name());
    host.install_blixard_with(binaries, &config)?;
    host.copy_in(&binaries.writers, HELPER, 0o755)?;
    step::step("deploying 200 VMs", || deploy(host))?;
    let runner = host.run_ok(&["sh", "-c", "ls -d /nix/store/*-microvm-sleeper-1"])?;
    let program = format!("{}/bin/microvm-run", runner.trim());
    let mut outcome = Outcome::new(BENCH.name, ROUNDS);
    let metric = "starts / bare calls";
    let pairs = alternate(ROUNDS, || ours(host), || peer(host, &program))?;
    step::say(&format!("{metric}: {pairs:.1?}"));
    outcome.add_figures(&Rounds { metric, unit: "1/s", pairs, must: 0.8, goal: 1.0 }, Better::Higher);
    Ok(outcome)
}

fn deploy(host: &Host) -> anyhow::Result<()> {
    let flake = fixture::prepare(host, Fixture::Sleepers(u32::try_from(VMS)?))?;
    host.run_ok(&["blixard", "deploy", &flake])?;
    quiet(host)
}

/// Measures the daemon starting its assigned VMs.
fn ours(host: &Host) -> anyhow::Result<f64> {
    host.run_ok(&["systemctl", "start", "blixardd"])?;
    rate(host, "default")
}

/// Measures the bare calls, with nothing observing the units.
fn peer(host: &Host, program: &str) -> anyhow::Result<f64> {
    host.run_ok(&[HELPER, "bare-starts", &VMS.to_string(), program])?;
    rate(host, "bare")
}

/// Stops the daemon and all VM units.
fn quiet(host: &Host) -> anyhow::Result<()> {
    host.shell("systemctl stop blixardd; systemctl stop 'blixard-vm-*'; systemctl stop blixard-lease")?;
    wait::until("all units to be gone", LIMIT, || {
        let left = units(host, "blixard-vm-*-run.service")?;
        Ok(if left.is_empty() { Seen::Done(()) } else { Seen::Instead(format!("{} units", left.len())) })
    })
}

/// Waits until all units of a tenant are active, stops them, and returns the starts per second.
fn rate(host: &Host, tenant: &str) -> anyhow::Result<f64> {
    // Poll the cgroup tree during the starts: querying 200 units would slow systemd down.
    let slice = host.see(&format!("/sys/fs/cgroup/blixard.slice/blixard-{tenant}.slice"))?;
    wait::until("all units to have a cgroup", LIMIT, || {
        let entries = std::fs::read_dir(&slice).into_iter().flatten().flatten();
        let there =
            entries.filter(|entry| entry.file_name().to_string_lossy().ends_with("-run.service")).count();
        Ok(if there == VMS { Seen::Done(()) } else { Seen::Instead(there.to_string()) })
    })?;
    let pattern = &format!("blixard-vm-{tenant}-*-run.service");
    let spans = wait::until("all units to be active", LIMIT, || {
        let units = units(host, pattern)?;
        let active = units.iter().filter(|(_, active)| *active > 0).count();
        Ok(if active == VMS {
            Seen::Done(units)
        } else {
            Seen::Instead(format!("{active} of {}", units.len()))
        })
    })?;
    quiet(host)?;
    let begun = spans.iter().map(|(begun, _)| *begun).min().context("no units")?;
    let active = spans.iter().map(|(_, active)| *active).max().context("no units")?;
    ensure!(active > begun, "the last unit became active at {active}, not after the first start at {begun}");
    let micros = u32::try_from(active - begun).context("the starts took more than an hour")?;
    Ok(f64::from(u32::try_from(VMS)?) * 1e6 / f64::from(micros))
}

/// Returns when each unit began starting and when it became active (0 if not yet), in microseconds since boot.
fn units(host: &Host, pattern: &str) -> anyhow::Result<Vec<(u64, u64)>> {
    let begun = "InactiveExitTimestampMonotonic";
    let properties = format!("{begun},ActiveEnterTimestampMonotonic");
    let shown = host.run_ok(&["systemctl", "show", "--property", &properties, pattern])?;
    let of = |unit: &str, name: &str| -> Option<u64> {
        unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
    };
    let times = |unit: &str| Some((of(unit, begun)?, of(unit, "ActiveEnterTimestampMonotonic")?));
    Ok(shown.split("\n\n").filter_map(times).collect())
}
