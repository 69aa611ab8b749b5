//! `safe-update`: what the default of `update.rollbackData` costs a large VM on ext4. docs/dev/benchmarks.md describes the method.

use std::cell::Cell;

use anyhow::bail;
use blixard_e2e::host::Host;
use blixard_e2e::step;
use blixard_e2e::{Workspace, steps};

use super::outcome::{Better, Limit, Ratio, alternate};
use super::{Bench, Outcome, testbed};

pub(crate) const BENCH: Bench = Bench {
    name: "safe-update",
    measures: "the time and space of an update with 10 GiB of data on ext4, compared with `rollbackData = false`",
    run,
};

const ROUNDS: u32 = 6;
const DATA_GIB: u32 = 10;

#[derive(Debug)]
struct Update {
    seconds: f64,
    extra_bytes: f64,
}

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    let name = if testbed::is_smoke() { "safe-update, with debug builds" } else { BENCH.name };
    let binaries = testbed::binaries(workspace)?;
    let test_cluster = testbed::start(workspace, 1)?;
    let host = test_cluster.host(0)?;
    host.install_blixard(&binaries)?;
    steps::run(host, "checks/fixtures/safe-updates", &format!("prepare_large {DATA_GIB}"))?;
    let version = Cell::new(1);
    let next = |rollback_data| update(host, version.replace(version.get() + 1) + 1, rollback_data);
    let results = alternate(ROUNDS, || next("null"), || next("false"))?;
    step::say(&format!("{results:.2?}"));
    test_cluster.end()?;

    let mut outcome = Outcome::new(name, ROUNDS);
    let pairs = results.iter().map(|(default, without)| (default.seconds, without.seconds)).collect();
    outcome.add_rounds("update / without rollbackData", "s", pairs, Ratio { must: 1.3, goal: 1.05 });
    let extra_bytes = results.iter().map(|(default, _)| default.extra_bytes).fold(0.0, f64::max);
    let ours = 100.0 * extra_bytes / (f64::from(DATA_GIB) * f64::from(1 << 30));
    outcome.add_limit(&Limit { metric: "extra space / data", unit: "%", ours, must: 2.0 }, Better::Lower);
    Ok(outcome)
}

fn update(host: &Host, version: u32, rollback_data: &str) -> anyhow::Result<Update> {
    let printed =
        host.run_ok(&["bash", "/root/steps.sh", "time_update", &version.to_string(), rollback_data])?;
    let [micros, bytes] = printed.lines().collect::<Vec<_>>()[..] else {
        bail!("unexpected output: {printed}")
    };
    Ok(Update { seconds: micros.parse::<f64>()? / 1e6, extra_bytes: bytes.parse()? })
}
