//! `boot`: the start of an nginx guest, compared with the same guest under plain microvm.nix.

use std::time::Duration;

use anyhow::Context as _;
use blixard_e2e::Workspace;
use blixard_e2e::host::Host;
use blixard_e2e::image::Image;
use blixard_e2e::scenario::Context;
use blixard_e2e::step;

use super::outcome::Ratio;
use super::{Bench, Outcome};

pub(crate) const BENCH: Bench = Bench {
    name: "boot",
    measures: "the time from a guest's start to its first page, and its memory, compared with plain microvm.nix",
    run,
};

const ROUNDS: u32 = 3;
/// The calls of `checks/harness/boot/steps.sh` for plain microvm.nix, the default guest and the templates' profile.
const SIDES: [&str; 3] = ["plain", "ours default 8080", "ours lean 8081"];

#[derive(Clone, Copy, Default)]
struct Boot {
    seconds: f64,
    pss_mib: f64,
}

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    step::build_release(workspace)?;
    let mut context = Context::released(workspace, &Image::ready(workspace, &mut step::say)?);
    let host = context.host_with_flake("boot", "checks/harness/boot")?;
    let rounds = (0..ROUNDS).map(|round| run_round(host, round)).collect::<anyhow::Result<Vec<_>>>()?;

    let mut outcome = Outcome::new(BENCH.name, ROUNDS);
    let pairs = rounds.iter().map(|[plain, default, _]| (default.seconds, plain.seconds)).collect();
    outcome.add_rounds("start to first page, default", "s", pairs, Ratio { must: 1.05, goal: 0.9 });
    let pairs = rounds.iter().map(|[plain, _, lean]| (lean.seconds, plain.seconds)).collect();
    outcome.add_rounds("start to first page, lean", "s", pairs, Ratio { must: 0.75, goal: 0.5 });
    let pairs = rounds.iter().map(|[plain, _, lean]| (lean.pss_mib, plain.pss_mib)).collect();
    outcome.add_rounds("PSS after 60 s, lean", "MiB", pairs, Ratio { must: 1.0, goal: 0.6 });
    Ok(outcome)
}

/// Each round begins with another side. The result has the order of [`SIDES`].
fn run_round(host: &Host, round: u32) -> anyhow::Result<[Boot; 3]> {
    let mut boots = [Boot::default(); 3];
    let mut sides: Vec<_> = SIDES.iter().zip(&mut boots).collect();
    sides.rotate_left(round as usize % SIDES.len());
    for (call, boot) in sides {
        *boot = measure(host, call)?;
    }
    Ok(boots)
}

fn measure(host: &Host, call: &str) -> anyhow::Result<Boot> {
    let script = format!("bash /root/steps.sh {call}");
    let printed = host.run_within(Duration::from_mins(15), &["sh", "-c", &script], &[])?.ok()?;
    let (seconds, pss_mib) = printed.trim().split_once('\n').context("expected two figures")?;
    step::say(&format!("{call}: {seconds} s, {pss_mib} MiB"));
    Ok(Boot { seconds: seconds.parse()?, pss_mib: pss_mib.parse()? })
}
