//! The CPU time of a host that continuously checks VMs which only run the guest agent.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::runners::{self, Runner};
use blixard_e2e::step;
use blixard_e2e::wait;

use super::Size;
use crate::Outcome;
use crate::outcome::{Better, Limit, NO_LIMIT};

/// Lets the work that follows a deployment finish.
const SETTLE: Duration = Duration::from_secs(5);

/// The test host, and the units of its VMs.
const CGROUPS: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/blixard.slice/blixard-default.slice"];

pub(super) fn measure(
    host: &Host,
    binaries: &Binaries,
    size: &Size,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    // Each VM requests a core.
    let config = format!("[node]\nname = \"{}\"\n[host]\ncpu_overcommit = 200\n", host.name());
    host.install_blixard_with(binaries, &config)?;
    let names: Vec<String> = (1..=size.vms).map(|number| format!("agent-{number}")).collect();
    let agents: Vec<Runner<'_>> = names.iter().map(|name| Runner::agent(name)).collect();
    step::step(&format!("deploying {} VMs", size.vms), || runners::deploy(host, &agents))?;
    std::thread::sleep(SETTLE);

    let [total_before, vms_before] = CGROUPS.map(|cgroup| cpu_time(host, cgroup));
    let ((), window) = wait::timed(|| std::thread::sleep(size.window));
    let [total, vms] = CGROUPS.map(|cgroup| cpu_time(host, cgroup));
    let percent = |used: Duration| 100.0 * used.div_duration_f64(window);
    let total = percent(total?.saturating_sub(total_before?));
    let vms = percent(vms?.saturating_sub(vms_before?));

    let list = host.run_ok(&["blixard", "vm", "list"])?;
    let healthy = list.split_whitespace().filter(|word| *word == "healthy").count();
    ensure!(healthy == names.len(), "only {healthy} of {} VMs are healthy:\n{list}", names.len());
    ensure!(vms > 0.0, "the agents used no CPU time, so they were not checked");
    for (part, ours, must) in [("the host", total - vms, 5.0), ("their units", vms, NO_LIMIT)] {
        let metric = format!("checks of {} VMs: {part}", size.vms);
        outcome.add_limit(&Limit { metric: &metric, unit: "% of a core", ours, must }, Better::Lower);
    }
    Ok(())
}

/// Reads a cgroup's user and system time from outside the host, so that reading adds nothing to it.
fn cpu_time(host: &Host, cgroup: &str) -> anyhow::Result<Duration> {
    let path = format!("{cgroup}/cpu.stat");
    let stat = std::fs::read_to_string(host.see(&path)?).with_context(|| format!("cannot read {path}"))?;
    let micros = stat.lines().find_map(|line| line.strip_prefix("usage_usec ")?.parse().ok());
    micros.map(Duration::from_micros).with_context(|| format!("{path} has no usage_usec"))
}
