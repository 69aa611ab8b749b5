//! `dev`: `nix run .#dev`, compared with `nix run .#deploy` to an installed node of the same machine.

use std::time::Duration;

use anyhow::Context as _;
use blixard_e2e::Workspace;
use blixard_e2e::host::Host;
use blixard_e2e::image::Image;
use blixard_e2e::scenario::Context;
use blixard_e2e::step;

use super::outcome::{Ratio, alternate};
use super::{Bench, Outcome};

pub(crate) const BENCH: Bench = Bench {
    name: "dev",
    measures: "the time from `nix run .#dev`, and from a saved edit, to the page, compared with a deployment",
    run,
};

const ROUNDS: u32 = 2;
const SIDES: [&str; 2] = ["dev", "deploy"];

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    // Nix and the guests do nearly all of the work, so only their agent is optimized.
    step::build_for_scenarios(workspace)?;
    step::build_release_programs(workspace, &["blixard-guest"])?;
    let mut context = Context::with_release_agent(workspace, &Image::ready(workspace, &mut step::say)?);
    let host = context.laptop()?;
    run_step(&host, "bench_prepare")?;
    let [ours, base] = SIDES;
    let rounds = alternate(ROUNDS, || seconds(&host, ours), || seconds(&host, base))?;
    let starts = rounds.iter().map(|(ours, base)| (ours.0, base.0)).collect();
    let edits = rounds.iter().map(|(ours, base)| (ours.1, base.1)).collect();
    let mut outcome = Outcome::new(BENCH.name, ROUNDS);
    let rows =
        [("command to first page", starts, 1.3, 1.05), ("saved edit to changed page", edits, 1.1, 1.0)];
    for (metric, pairs, must, goal) in rows {
        outcome.add_rounds(metric, "s", pairs, Ratio { must, goal });
    }
    Ok(outcome)
}

fn run_step(host: &Host, name: &str) -> anyhow::Result<String> {
    host.run_within(Duration::from_mins(40), &["bash", "/root/steps.sh", name], &[])?.ok()
}

/// The times to the first page and to the changed one.
fn seconds(host: &Host, side: &str) -> anyhow::Result<(f64, f64)> {
    let output = run_step(host, &format!("bench_{side}"))?;
    let (start, edit) = output.lines().last().and_then(|line| line.split_once(' ')).context("no figures")?;
    step::say(&format!("{side}: {start} s to the first page, {edit} s to the changed one"));
    Ok((start.parse()?, edit.parse()?))
}
