//! `rollout`: failed requests during rolling updates and daemon restarts, and the time that an update and `plan` take.
//!
//! One host runs three replicas of a web server without a hypervisor. A second one joins for the drains.
//! docs/dev/benchmarks.md describes the method.

mod changes;

use blixard_e2e::Workspace;
use blixard_e2e::host::Host;
use blixard_e2e::step;
use blixard_e2e::tap_guest::{self, Client, Web};

use super::on_host::timed;
use super::outcome::{Better, Limit, NO_LIMIT, Ratio, alternate};
use super::{Bench, Outcome, testbed};

pub(crate) const BENCH: Bench = Bench {
    name: "rollout",
    measures: "rolling update of 3 replicas: failed requests and duration; surges; secrets; daemon restart under load; unchanged `plan` compared with `deploy`",
    run,
};

const WEB: Web<'_> = Web { version: "first", replicas: 3, boot_seconds: 3, update: "" };
/// The default of `update.minHealthyMs` for replicas.
const MIN_HEALTHY_SECONDS: f64 = 10.0;
const ROUNDS: u32 = 2;
const SURGE_ROUNDS: u32 = 5;
const PLAN_ROUNDS: u32 = 31;
const RESTARTS_PER_ROUND: u32 = 3;
/// How long the load continues after a restart. It covers the new daemon's first health checks.
const AFTER_RESTART_SECONDS: u32 = 8;

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    let rounds = if testbed::is_smoke() { 1 } else { ROUNDS };
    let binaries = testbed::binaries(workspace)?;
    let test_cluster = testbed::start(workspace, 2)?;
    let host = test_cluster.host(0)?;
    // Each VM requests a core.
    host.install_single_node(&binaries, "[host]\ncpu_overcommit = 16\n")?;
    tap_guest::install(host)?;
    let flake = WEB.write(host)?;
    step::step("deploying the replicas", || host.run_ok(&["blixard", "deploy", flake]))?;

    let mut outcome = Outcome::new(&testbed::title(BENCH.name), rounds);
    let pairs = step::step("planning and deploying without changes", || plan_and_deploy(host, flake))?;
    step::step("updating the replicas", || updates(host, rounds, &mut outcome))?;
    step::step("restarting the daemon", || daemon_restarts(host, rounds, &mut outcome))?;
    step::step("changing a secret", || changes::secrets(host, rounds, &mut outcome))?;
    step::step("joining a second host", || {
        tap_guest::install(test_cluster.host(1)?)?;
        blixard_e2e::scenario::grow(host, test_cluster.host(1)?, &binaries)
    })?;
    step::step("surging", || changes::surges(host, SURGE_ROUNDS.min(rounds * 3), &mut outcome))?;
    let metric = "unchanged plan / unchanged deploy";
    outcome.add_rounds(metric, "ms", pairs, Ratio { must: 1.0, goal: 1.0 });
    test_cluster.end()?;
    Ok(outcome)
}

/// Milliseconds for `plan` and for `deploy`, which alternate in going first.
fn plan_and_deploy(host: &Host, flake: &str) -> anyhow::Result<Vec<(f64, f64)>> {
    let milliseconds = |command| anyhow::Ok(timed(host, &["blixard", command, flake])? * 1000.0);
    alternate(PLAN_ROUNDS, || milliseconds("plan"), || milliseconds("deploy"))
}

fn updates(host: &Host, rounds: u32, outcome: &mut Outcome) -> anyhow::Result<()> {
    // A restart stops a replica, boots it and waits until it is healthy, without a rollout.
    let restart = |index| timed(host, &["blixard", "vm", "restart", &format!("web-{index}")]);
    let restarts = (0..WEB.replicas).map(restart).sum::<anyhow::Result<f64>>()?;
    let observation = f64::from(WEB.replicas) * MIN_HEALTHY_SECONDS;
    let guests_alone = f64::from(WEB.replicas * WEB.boot_seconds) + observation;

    let client = Client::start(host)?;
    let mut durations = Vec::new();
    for round in 0..rounds {
        let version = &format!("round{round}");
        let flake = Web { version, ..WEB }.write(host)?;
        // The plan builds the closure, which is not part of the rollout.
        host.run_ok(&["blixard", "plan", flake])?;
        durations.push(timed(host, &["blixard", "deploy", flake])?);
        client.await_version(version)?;
    }
    count_failures(client, "failed requests", outcome)?;
    step::say(&format!("restarts: {restarts:.2} s; rollouts: {durations:.2?} s"));
    for (metric, baseline, must, goal) in [
        ("rollout / restarts + minHealthy", restarts + observation, 1.25, 1.0),
        ("rollout / guest boots + minHealthy", guests_alone, NO_LIMIT, NO_LIMIT),
    ] {
        let pairs = durations.iter().map(|&duration| (duration, baseline)).collect();
        outcome.add_rounds(metric, "s", pairs, Ratio { must, goal });
    }
    Ok(())
}

fn daemon_restarts(host: &Host, rounds: u32, outcome: &mut Outcome) -> anyhow::Result<()> {
    let client = Client::start(host)?;
    for _ in 0..rounds * RESTARTS_PER_ROUND {
        host.run_ok(&["systemctl", "restart", "blixardd"])?;
        host.await_success("blixard vm list")?;
        host.run_ok(&["sleep", &AFTER_RESTART_SECONDS.to_string()])?;
    }
    count_failures(client, "failed requests, daemon restarts", outcome)
}

/// Stops the client, and adds a row that allows no failed request.
fn count_failures(client: Client<'_>, metric: &str, outcome: &mut Outcome) -> anyhow::Result<()> {
    let requests = client.stop()?;
    step::say(&format!("{} requests succeeded; failed: {:?}", requests.pages.len(), requests.failures));
    let failed = f64::from(u32::try_from(requests.failures.len())?);
    outcome.add_limit(&Limit { metric, unit: "", ours: failed, must: 0.0 }, Better::Lower);
    Ok(())
}
