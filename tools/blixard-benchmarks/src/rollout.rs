//! `rollout`: failed requests during rolling updates and daemon restarts, and the time that an update and `plan` take.
//!
//! One host runs three replicas of a web server without a hypervisor. A second one joins for the drains.
//! docs/dev/benchmarks.md describes the method.

mod changes;

use blixard_e2e::Workspace;
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::image::Image;
use blixard_e2e::step;
use blixard_e2e::tap_guest::{self, Client, Web};
use blixard_e2e::test_cluster::{Lifetime, TestCluster};

use super::on_host::timed;
use super::outcome::{Better, Limit, NO_LIMIT, Rounds};
use super::{Bench, Outcome};

pub(crate) const BENCH: Bench = Bench {
    name: "rollout",
    measures: "rolling update of 3 replicas: failed requests and duration; surges; secrets; daemon restart under load; unchanged `plan` compared with `deploy`",
    run,
};

/// Selects one round with the existing debug binaries.
const SMOKE_VARIABLE: &str = "BLIXARD_BENCH_SMOKE";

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
    let (rounds, binaries, name) = if std::env::var_os(SMOKE_VARIABLE).is_some() {
        (1, Binaries::built(workspace)?, "rollout, smoke test of debug builds")
    } else {
        step::build_release(workspace)?;
        (ROUNDS, Binaries::released(workspace)?, BENCH.name)
    };
    let image = Image::ready(workspace, &mut step::say)?;
    let test_cluster = TestCluster::start(workspace, &image, 2, Lifetime::Attached)?;
    let host = test_cluster.host(0)?;
    // Each VM requests a core.
    let config = format!("[node]\nname = \"{}\"\n[host]\ncpu_overcommit = 16\n", host.name());
    host.install_blixard_with(&binaries, &config)?;
    tap_guest::install(host)?;
    let flake = WEB.write(host)?;
    step::step("deploying the replicas", || host.run_ok(&["blixard", "deploy", flake]))?;

    let mut outcome = Outcome::new(name, rounds);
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
    outcome.add_rounds(&Rounds { metric, unit: "ms", pairs, must: 1.0, goal: 1.0 });
    test_cluster.end()?;
    Ok(outcome)
}

/// Milliseconds for `plan` and for `deploy`, which alternate in going first.
fn plan_and_deploy(host: &Host, flake: &str) -> anyhow::Result<Vec<(f64, f64)>> {
    let milliseconds = |command| anyhow::Ok(timed(host, &["blixard", command, flake])? * 1000.0);
    let round = |number: u32| {
        if number.is_multiple_of(2) {
            return Ok((milliseconds("plan")?, milliseconds("deploy")?));
        }
        let deploy = milliseconds("deploy")?;
        Ok((milliseconds("plan")?, deploy))
    };
    (0..PLAN_ROUNDS).map(round).collect()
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
        outcome.add_rounds(&Rounds { metric, unit: "s", pairs, must, goal });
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
