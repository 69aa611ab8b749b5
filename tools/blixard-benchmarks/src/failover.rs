//! `failover`: a VM's downtime when its host dies.
//!
//! It uses test hosts that share one clock, and release binaries. The worst round is judged against the specified
//! limits. There is no peer: other orchestrators document failover times of minutes.

use std::time::Duration;

use blixard_e2e::Workspace;
use blixard_e2e::image::Image;
use blixard_e2e::scenario::{Context, time_host_deaths};
use blixard_e2e::step;

use super::outcome::{Better, Limit};
use super::{Bench, Outcome};

pub(crate) const BENCH: Bench = Bench {
    name: "failover",
    measures: "time from a host's death until its VM is active elsewhere, with default and fast lease timings",
    run,
};

const ROUNDS: u32 = 4;

/// Lease profile, required time and goal, in seconds.
const PROFILES: [(&str, f64, f64); 2] = [("default", 12.0, 9.5), ("fast", 5.0, 4.4)];

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    step::build_release(workspace)?;
    let image = Image::ready(workspace, &mut step::say)?;
    let mut outcome = Outcome::new(BENCH.name, ROUNDS);
    for (profile, must, goal) in PROFILES {
        let mut context = Context::released(workspace, &image);
        let times = time_host_deaths(&mut context, profile, ROUNDS)?;
        context.end_clusters()?;
        step::say(&format!("{profile}: {times:.2?}"));
        let worst = times.iter().max().map_or(f64::NAN, Duration::as_secs_f64);
        let metric = format!("active elsewhere, {profile}, worst");
        let limit = Limit { metric: &metric, unit: "s", ours: worst, must };
        outcome.add_aim(&limit, goal, Better::Lower);
    }
    Ok(outcome)
}
