//! A daemon that is killed during an import leaves nothing registered, and the next one resumes.

use anyhow::{Context as _, ensure};

use super::{ClosureSize, Lab};
use crate::scenario::Context;

const PATHS: u32 = 60;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let lab = Lab::start(context, 2, &ClosureSize { paths: PATHS, bytes: 24 << 20 })?;
    let target = lab.target()?;
    let peer = Lab::serve(lab.source(0)?, 7000, "--rate 2000000")?;
    lab.start_fetch(&[&peer], "")?;
    lab.wait_for_paths(10)?;
    super::signal(target, "fetch", "KILL")?;
    lab.await_no_process()?;
    let valid = target.shell("nix-store --dump-db | grep -c -- '-lab' || true")?;
    ensure!(valid.trim() == "0", "a partial closure is registered");
    target.run_ok(&["nix-store", "--verify", "--check-contents"])?;

    let again = lab.fetch(&[&peer], "--progress")?;
    ensure!(again.status.success(), "{}", again.unexpected("did not resume"));
    let first = again.stdout.lines().next().unwrap_or_default();
    let missing: u32 = first
        .split_whitespace()
        .nth(2)
        .and_then(|number| number.parse().ok())
        .with_context(|| format!("no progress: {first}"))?;
    ensure!(missing <= PATHS - 10, "{missing} paths were fetched again although 10 had arrived");
    lab.check_complete()
}
