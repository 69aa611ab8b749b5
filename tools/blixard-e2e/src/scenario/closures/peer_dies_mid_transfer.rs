//! A peer that dies is replaced by another; one that comes back is used again.

use anyhow::ensure;

use super::{Lab, Made};
use crate::scenario::{Context, Needs, Scenario};

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "peer_dies_mid_transfer",
    shows: "a host fetches on from the other peers when one dies, and from a peer that comes back",
    needs: Needs::Blixard,
    run,
};

const SLOWLY: &str = "--rate 2000000";

fn run(context: &mut Context) -> anyhow::Result<()> {
    let lab = Lab::start(context, 3, &Made { paths: 60, bytes: 24 << 20 })?;
    let first = Lab::serve(lab.source(0)?, 7000, SLOWLY)?;
    let second = Lab::serve(lab.source(1)?, 7000, SLOWLY)?;
    lab.fetch_beside(&[&first, &second], "")?;
    lab.wait_for_paths(5)?;
    lab.source(0)?.kill()?;
    let said = lab.fetched()?;
    ensure!(said.contains("\nfetched"), "the closure was not fetched from the other peer: {said}");
    lab.is_whole()?;

    lab.forget()?;
    lab.fetch_beside(&[&second], "")?;
    lab.wait_for_paths(5)?;
    // Held meanwhile: it gives a peer a few seconds, and a busy machine may need more to start one.
    super::signal(lab.target()?, "fetch", "STOP")?;
    super::signal(lab.source(1)?, "lab-7000", "KILL")?;
    // Its name is free once PID 1 has seen its end.
    lab.source(1)?.shell("systemctl stop lab-7000 2>/dev/null || true")?;
    Lab::serve(lab.source(1)?, 7000, "")?;
    super::signal(lab.target()?, "fetch", "CONT")?;
    let said = lab.fetched()?;
    ensure!(said.contains("\nfetched"), "the closure was not fetched from the peer that came back: {said}");
    lab.is_whole()
}
