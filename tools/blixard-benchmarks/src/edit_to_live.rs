//! `edit-to-live`: split images and a switch, compared with one image of microvm.nix's compression and a restart.

use std::cell::Cell;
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
    name: "edit-to-live",
    measures: "builds, disk space and the time to a changed page, compared with one image and a restart",
    run,
};

const ROUNDS: u32 = 2;
const GUESTS: [&str; 5] = ["web", "database", "ssh", "proxy", "files"];
const MIB: f64 = 1_048_576.0;

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    step::build_release(workspace)?;
    let mut context = Context::released(workspace, &Image::ready(workspace, &mut step::say)?);
    let host = context.editing_host("editBench")?;
    let mut outcome = Outcome::new(BENCH.name, ROUNDS);
    builds(host, &mut outcome)?;
    updates(host, &mut outcome)?;
    Ok(outcome)
}

fn builds(host: &Host, outcome: &mut Outcome) -> anyhow::Result<()> {
    let all = |side, page| {
        figures::<2>(
            host,
            &format!("images {page} {}", GUESTS.map(|name| format!("{side}-{name}")).join(" ")),
        )
    };
    let edit = |side| figures::<2>(host, &format!("images two {side}-web"));
    let ([first, bytes], [base_first, base_bytes]) = (all("ours", "one")?, all("base", "one")?);
    let ([edited, edit_bytes], [base_edited, _]) = (edit("ours")?, edit("base")?);
    let bytes = bytes + edit_bytes + all("ours", "two")?[1] + all("ours", "three")?[1];
    let rows = [
        ("CPU of the images after an edit", "s", (edited, base_edited), 0.1, 0.02),
        ("CPU of five first builds", "s", (first, base_first), 0.15, 0.05),
        // An edit of one word does not change the size of a whole image.
        ("five guests, three generations", "MiB", (bytes / MIB, 3.0 * base_bytes / MIB), 0.25, 0.1),
    ];
    for (metric, unit, pair, must, goal) in rows {
        outcome.add_rounds(metric, unit, vec![pair], Ratio { must, goal });
    }
    Ok(())
}

fn updates(host: &Host, outcome: &mut Outcome) -> anyhow::Result<()> {
    let (ours, base, edits) = ("ours-web 8080", "base-web 8081", Cell::new(0));
    let live = |guest, page: &str| figures::<2>(host, &format!("live {guest} {page}"));
    let edit = |guest| live(guest, &format!("edit-{}", edits.replace(edits.get() + 1)));
    let first_boots = (live(ours, "one")?[1], live(base, "one")?[1]);
    let rounds =
        alternate(ROUNDS, || Ok([edit(ours)?[0], figures::<1>(host, "boot ours-web")?[0]]), || edit(base))?;
    let pairs = rounds.iter().map(|(ours, base)| (ours[0], base[0])).collect();
    outcome.add_rounds("deploy to the changed page", "s", pairs, Ratio { must: 0.35, goal: 0.1 });
    let pairs = rounds.iter().map(|(ours, base)| (ours[1], base[1])).chain([first_boots]).collect();
    outcome.add_rounds("CPU of a boot", "s", pairs, Ratio { must: 1.1, goal: 0.9 });
    Ok(())
}

/// Runs a function of `checks/harness/edit/steps.sh`.
fn figures<const COUNT: usize>(host: &Host, call: &str) -> anyhow::Result<[f64; COUNT]> {
    let printed = host
        .run_within(Duration::from_mins(20), &["sh", "-c", &format!("bash /root/steps.sh {call}")], &[])?
        .ok()?;
    let numbers = printed.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
    step::say(&format!("{call}: {numbers:.2?}"));
    numbers.try_into().ok().with_context(|| format!("expected {COUNT} numbers from `{call}`"))
}
