//! A fetch fails over to another peer, and reuses a peer that restarts.

use anyhow::ensure;

use super::{ClosureSize, Lab};
use crate::scenario::Context;

const SLOWLY: &str = "--rate 2000000";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let lab = Lab::start(context, 3, &ClosureSize { paths: 60, bytes: 24 << 20 })?;
    let first = Lab::serve(lab.source(0)?, 7000, SLOWLY)?;
    let second = Lab::serve(lab.source(1)?, 7000, SLOWLY)?;
    lab.start_fetch(&[&first, &second], "")?;
    lab.wait_for_paths(5)?;
    lab.source(0)?.kill()?;
    let printed = lab.fetched()?;
    ensure!(printed.contains("\nfetched"), "the closure was not fetched from the other peer: {printed}");
    lab.check_complete()?;

    lab.forget()?;
    lab.start_fetch(&[&second], "")?;
    lab.wait_for_paths(5)?;
    // Pause the fetch: it only waits a few seconds for a peer, and a busy machine may need longer to restart one.
    super::signal(lab.target()?, "fetch", "STOP")?;
    super::signal(lab.source(1)?, "lab-7000", "KILL")?;
    // The unit name is free once PID 1 has seen the exit.
    lab.source(1)?.shell("systemctl stop lab-7000 2>/dev/null || true")?;
    Lab::serve(lab.source(1)?, 7000, "")?;
    super::signal(lab.target()?, "fetch", "CONT")?;
    let printed = lab.fetched()?;
    ensure!(printed.contains("\nfetched"), "the closure was not fetched from the restarted peer: {printed}");
    lab.check_complete()
}
