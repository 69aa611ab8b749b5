//! `evaluation`: a dry run of a flake with heavy guests, compared with one `nix eval` per guest in sequence.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use blixard_e2e::Workspace;
use blixard_e2e::fixture::{self, Fixture};
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::image::Image;
use blixard_e2e::step;
use blixard_e2e::test_cluster::{Lifetime, TestCluster};

use super::on_host::resident_megabytes;
use super::outcome::{Better, Limit, Rounds, alternate};
use super::{Bench, Outcome};

pub(crate) const BENCH: Bench = Bench {
    name: "evaluation",
    measures: "evaluating 50 heavy guests, compared with one `nix eval` per guest",
    run: |workspace| with_flake(workspace, compare),
};

pub(crate) const LARGE: Bench = Bench {
    name: "evaluation-large",
    measures: "evaluating 500 heavy guests, compared with 50",
    run: |workspace| with_flake(workspace, scale),
};

const GUESTS: u32 = 50;
/// In the first round, the daemon does not know the flake yet.
const ROUNDS: u32 = 2;
const GUEST_SECONDS_MIN: f64 = 3.0;

struct Flake<'a> {
    host: &'a Host,
    path: String,
    passes: u32,
    edits: Cell<u32>,
}

fn with_flake(
    workspace: &Workspace,
    measure: fn(&Flake<'_>) -> anyhow::Result<Outcome>,
) -> anyhow::Result<Outcome> {
    step::build_release(workspace)?;
    let image = Image::ready(workspace, &mut step::say)?;
    let test_cluster = TestCluster::start(workspace, &image, 1, Lifetime::Attached)?;
    let host = test_cluster.host(0)?;
    host.install_blixard_with(
        &Binaries::released(workspace)?,
        "[host]\ncpu_overcommit = 500\n[evaluation]\njobs = 2\ncache_max_mib = 0\n",
    )?;
    let mut flake = Flake { host, path: fixture::prepare(host, Fixture::Heavy)?, passes: 1, edits: 0.into() };
    // The first run fills the page cache. The speed of a shared machine can change by a third during a run.
    flake.nix(1)?;
    while flake.nix(1)? < GUEST_SECONDS_MIN * 1.35 {
        flake.passes += flake.passes.div_ceil(4);
    }
    step::say(&format!("each guest sums its list {} times", flake.passes));
    let outcome = measure(&flake)?;
    test_cluster.end().map(|()| outcome)
}

fn compare(flake: &Flake<'_>) -> anyhow::Result<Outcome> {
    let pairs = alternate(ROUNDS, || flake.blixard(GUESTS), || flake.nix(GUESTS))?;
    step::say(&format!("seconds: {pairs:.1?}"));
    let each = pairs.iter().map(|(_, nix)| nix / f64::from(GUESTS)).reduce(f64::min).context("no rounds")?;
    let mut outcome = Outcome::new(BENCH.name, ROUNDS);
    outcome.add_rounds(&Rounds { metric: "time / nix eval", unit: "s", pairs, must: 0.65, goal: 0.52 });
    outcome.add_limit(
        &Limit { metric: "cost of one guest", unit: "s", ours: each, must: GUEST_SECONDS_MIN },
        Better::Higher,
    );
    Ok(outcome)
}

fn scale(flake: &Flake<'_>) -> anyhow::Result<Outcome> {
    let evaluate = |count| step::step(&format!("evaluating {count} guests"), || flake.blixard(count));
    let pairs = alternate(ROUNDS, || evaluate(GUESTS * 10), || evaluate(GUESTS))?;
    let mut outcome = Outcome::new(LARGE.name, ROUNDS);
    outcome.add_rounds(&Rounds { metric: "500 guests / 50", unit: "s", pairs, must: 10.0, goal: 10.0 });
    let ours =
        resident_megabytes(&flake.host.shell("cat /proc/$(systemctl show -P MainPID blixardd)/status")?)?;
    outcome.add_limit(
        &Limit { metric: "RSS of the daemon afterwards", unit: "MB", ours, must: 45.0 },
        Better::Lower,
    );
    Ok(outcome)
}

impl Flake<'_> {
    fn blixard(&self, count: u32) -> anyhow::Result<f64> {
        self.timed(count, &format!("blixard deploy --dry-run {}", self.path))
    }

    fn nix(&self, count: u32) -> anyhow::Result<f64> {
        self.timed(
            count,
            &format!(
                "for n in $(seq 0 {}); do nix eval {}#microvms.heavy-$n.drvPath; done",
                count - 1,
                self.path
            ),
        )
    }

    /// Edits the flake first, so that no cache has its result.
    fn timed(&self, count: u32, script: &str) -> anyhow::Result<f64> {
        let edit = self.edits.replace(self.edits.get() + 1);
        let settings = format!("{{ count = {count}; passes = {}; edit = {edit}; }}", self.passes);
        self.host.write(&format!("{}/settings.nix", self.path), settings, 0o644)?;
        let begun = Instant::now();
        let output = self.host.run_within(Duration::from_hours(1), &["bash", "-ec", script], &[])?.ok()?;
        ensure!(output.matches("heavy-").count() >= count as usize, "guests are missing:\n{output}");
        Ok(begun.elapsed().as_secs_f64())
    }
}
