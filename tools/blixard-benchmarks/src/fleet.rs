//! `fleet`: whether real daemons do more work for each VM, or each host, in a larger cluster.
//!
//! Every test host runs three sleeping replicas on the cluster network. docs/dev/benchmarks.md describes the method.

mod hosts;
mod overlaps;

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use blixard_e2e::Workspace;
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::image::Image;
use blixard_e2e::runners::{self, Runner};
use blixard_e2e::step;
use blixard_e2e::test_cluster::{Lifetime, TestCluster};
use blixard_e2e::wait::{self, Seen};

use super::outcome::{Better, Limit, NO_LIMIT, Ratio, alternate};
use super::{Bench, Outcome, testbed};

pub(crate) const BENCH: Bench = Bench {
    name: "fleet",
    measures: "40 test hosts compared with 10: CPU time for each deployed VM, an idle host's cost, lost hosts, a restart of all, and lines of output",
    run,
};

/// Another size of the large cluster.
const HOSTS_VARIABLE: &str = "BLIXARD_FLEET_HOSTS";
const SMALL: usize = 10;
/// Two cores do not carry many more.
const LARGE: usize = 40;
const VMS_PER_HOST: usize = 3;
const ROUNDS: u32 = 2;
const IDLE: Duration = Duration::from_secs(30);
const LIMIT: Duration = Duration::from_mins(15);

#[derive(Debug, Default)]
struct Figures {
    deploy_cpu_ms_per_vm: f64,
    update_cpu_ms_per_vm: f64,
    idle_cpu_ms_per_second: f64,
    idle_megabytes: f64,
    /// VMs that ran twice, or did not come back.
    faults: usize,
    deploy_lines: usize,
    status_lines: usize,
    network_lines: usize,
}

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    let large = match std::env::var(HOSTS_VARIABLE) {
        Ok(text) => text.parse().ok().filter(|hosts| *hosts > SMALL),
        Err(_) => Some(LARGE),
    };
    let large = large.with_context(|| format!("{HOSTS_VARIABLE} must be a number above {SMALL}"))?;
    hosts::check_kernel_limits(large)?;
    let rounds = if testbed::is_smoke() { 1 } else { ROUNDS };
    let binaries = testbed::binaries(workspace)?;
    let image = Image::ready(workspace, &mut step::say)?;
    let measure = |count| {
        let test_cluster = TestCluster::start(workspace, &image, count, Lifetime::Attached)?;
        let figures = step::step(&format!("{count} hosts"), || exercise(&test_cluster, &binaries))?;
        step::say(&format!("{figures:.2?}"));
        test_cluster.end().map(|()| figures)
    };
    let pairs = alternate(rounds, || measure(large), || measure(SMALL))?;
    Ok(judge(&format!("fleet, {large} hosts / {SMALL}"), rounds, &pairs))
}

fn judge(name: &str, rounds: u32, results: &[(Figures, Figures)]) -> Outcome {
    let mut outcome = Outcome::new(name, rounds);
    let mut compare = |metric, unit, must, goal, figure: fn(&Figures) -> f64| {
        let pairs = results.iter().map(|(large, small)| (figure(large), figure(small))).collect();
        outcome.add_rounds(metric, unit, pairs, Ratio { must, goal });
    };
    compare("CPU time for each deployed VM", "ms", 2.0, 1.1, |figures| figures.deploy_cpu_ms_per_vm);
    compare("CPU time for each updated VM", "ms", NO_LIMIT, NO_LIMIT, |figures| figures.update_cpu_ms_per_vm);
    compare("an idle host's CPU time", "ms/s", 1.5, 1.05, |figures| figures.idle_cpu_ms_per_second);
    compare("an idle host's memory", "MB", 1.5, 1.05, |figures| figures.idle_megabytes);
    let mut limit = |metric, must, goal, figure: fn(&Figures) -> usize| {
        let worst = results.iter().flat_map(|(large, small)| [large, small]).map(figure).max();
        let ours = worst.map_or(f64::NAN, hosts::number);
        outcome.add_aim(&Limit { metric, unit: "", ours, must }, goal, Better::Lower);
    };
    limit("VMs that ran twice or stayed down", 0.0, 0.0, |figures| figures.faults);
    let mut lines = |metric, figure: fn(&Figures) -> usize| {
        let ours = results.iter().map(|(large, _)| figure(large)).max().map_or(f64::NAN, hosts::number);
        outcome.add_aim(&Limit { metric, unit: "lines", ours, must: 100.0 }, 25.0, Better::Lower);
    };
    lines("output of deploy", |figures| figures.deploy_lines);
    lines("output of status", |figures| figures.status_lines);
    lines("output of network check", |figures| figures.network_lines);
    outcome
}

fn exercise(test_cluster: &TestCluster, binaries: &Binaries) -> anyhow::Result<Figures> {
    let all = test_cluster.hosts();
    let server = test_cluster.host(0)?;
    let vms = all.len() * VMS_PER_HOST;
    let mut figures = Figures::default();
    step::step("joining", || hosts::form_cluster(all, binaries))?;
    step::step("starting the network", || start_network(server))?;

    let mut deploy = |version| {
        let flake = write_flake(server, version, vms)?;
        // The plan evaluates and builds, which takes the same time in any cluster.
        server.run_ok(&["blixard", "plan", flake])?;
        let before = hosts::cpu_ms(all)?;
        let output = server.run_within(LIMIT, &["blixard", "deploy", flake], &[])?;
        let cpu_ms = hosts::cpu_ms(all)? - before;
        figures.deploy_lines = figures.deploy_lines.max(show(&output.stderr));
        output.ok().map(|_| cpu_ms / hosts::number(vms))
    };
    let deployed = step::step("deploying", || deploy("first"))?;
    let updated = step::step("updating", || deploy("second"))?;
    figures.deploy_cpu_ms_per_vm = deployed;
    figures.update_cpu_ms_per_vm = updated;
    step::step("idling", || measure_idle(all, &mut figures))?;
    let check = server.run_within(LIMIT, &["blixard", "network", "check"], &[])?;
    figures.network_lines = show(&(check.stdout + &check.stderr));

    let (stayed_down, ran_twice) = overlaps::watch(all, || {
        let after_loss = step::step("losing a fifth", || lose_a_fifth(test_cluster, &mut figures))?;
        let after_restart = step::step("restarting all", || restart_all(all))?;
        Ok(after_loss + after_restart)
    })?;
    figures.faults = stayed_down + ran_twice.len();
    for unit in ran_twice {
        step::say(&format!("{unit} ran twice"));
    }
    Ok(figures)
}

/// The first address makes every host set up its rules, tunnel and DNS server, which happens only once.
fn start_network(server: &Host) -> anyhow::Result<()> {
    let first = Runner::sleeper("first").with_spec(r#"tenant = "other"; identity = { }; network = { };"#);
    server.run_ok(&["blixard", "deploy", "--no-wait", runners::write(server, &[first])?])?;
    server.await_success("blixard network check | grep 'probes: round trip' && blixard network check")?;
    server.await_success("blixard vm list --quiet --status healthy | grep first").map(drop)
}

fn write_flake(server: &Host, version: &str, vms: usize) -> anyhow::Result<&'static str> {
    let script = format!("echo {version}; exec sleep infinity");
    let spec = format!(
        "replicas = {vms}; identity = {{ }}; network = {{ }}; update = {{ maxParallel = {}; minHealthyMs = 0; }};",
        vms / 5
    );
    runners::write(server, &[Runner { name: "web", build: "", script: &script, spec: &spec }])
}

/// Prints the beginning of a command's output, and returns the number of its lines.
fn show(output: &str) -> usize {
    output.lines().take(30).for_each(|line| step::say(&format!("| {line}")));
    output.lines().count()
}

/// The servers are left out, because their work grows with the cluster.
fn measure_idle(all: &[Host], figures: &mut Figures) -> anyhow::Result<()> {
    let (servers, others) = all.split_at(hosts::SERVERS);
    let server = servers.first().context("no servers")?;
    // The first seconds still have the work of the update.
    server.run_ok(&["sleep", "15"])?;
    let started = Instant::now();
    let before = [hosts::cpu_ms(servers)?, hosts::cpu_ms(others)?];
    server.run_ok(&["sleep", &IDLE.as_secs().to_string()])?;
    let seconds = started.elapsed().as_secs_f64();
    let of_servers = (hosts::cpu_ms(servers)? - before[0]) / seconds;
    figures.idle_cpu_ms_per_second =
        (hosts::cpu_ms(others)? - before[1]) / seconds / hosts::number(others.len());
    figures.idle_megabytes = hosts::megabytes(others)? / hosts::number(others.len());
    step::say(&format!("the servers together: {of_servers:.1} ms/s, {:.0} MB", hosts::megabytes(servers)?));
    Ok(())
}

/// Half of the lost hosts crash, and the others are cut off. Returns the number of VMs that stay down.
fn lose_a_fifth(test_cluster: &TestCluster, figures: &mut Figures) -> anyhow::Result<usize> {
    let all = test_cluster.hosts();
    let server = test_cluster.host(0)?;
    let (survivors, lost) = all.split_at(all.len() - all.len() / 5);
    let (crashed, cut_off) = lost.split_at(lost.len() / 2);
    crashed.iter().try_for_each(Host::kill)?;
    cut_off.iter().try_for_each(|host| test_cluster.cut(host))?;
    let stayed_down = await_vms(survivors, all.len() * VMS_PER_HOST)?;
    figures.status_lines = show(&server.run_ok(&["blixard", "status"])?);
    cut_off.iter().try_for_each(|host| test_cluster.reconnect(host))?;
    hosts::in_parallel(crashed, Host::boot)?;
    Ok(stayed_down)
}

/// Cuts the power of every host. Returns the number of VMs that stay down.
fn restart_all(all: &[Host]) -> anyhow::Result<usize> {
    hosts::in_parallel(all, Host::kill)?;
    hosts::in_parallel(all, Host::boot)?;
    await_vms(all, all.len() * VMS_PER_HOST)
}

/// Waits until these hosts run every VM, and the cluster agrees. Returns the number that are missing at the deadline.
fn await_vms(up: &[Host], expected: usize) -> anyhow::Result<usize> {
    let server = up.first().context("no hosts")?;
    let mut missing = expected;
    let waited = wait::until("every VM to be healthy", LIMIT, || {
        let running: usize = up.iter().map(|host| overlaps::running_vms(host).len()).sum();
        missing = expected.saturating_sub(running);
        if missing == 0 {
            let healthy = server.run(&["blixard", "vm", "list", "--quiet", "--status", "healthy"])?;
            missing = expected.saturating_sub(healthy.stdout.matches("/web-").count());
        }
        server.run_ok(&["sleep", "1"])?;
        Ok(if missing == 0 { Seen::Done(()) } else { Seen::Instead(format!("{missing} are missing")) })
    });
    ensure!(waited.is_ok() || missing > 0, "cannot count the VMs: {waited:?}");
    Ok(missing)
}
