//! Fetches during which the fetcher or a peer dies, garbage is collected, or the disk fills up.

use anyhow::{Context as _, ensure};

use super::{ClosureSize, Lab, ROOT};
use crate::expect_text;
use crate::scenario::Context;

const PATHS: u32 = 60;
const SLOWLY: &str = "--rate 2000000";

/// A daemon that is killed during an import leaves nothing registered, and the next one resumes.
pub(crate) fn daemon_killed_mid_import(context: &mut Context) -> anyhow::Result<()> {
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

    let again = lab.fetch(&[&peer], "--progress")?.ok().context("the fetch did not resume")?;
    let first = again.lines().next().unwrap_or_default();
    let missing: u32 = first
        .split_whitespace()
        .nth(2)
        .and_then(|number| number.parse().ok())
        .with_context(|| format!("no progress: {first}"))?;
    ensure!(missing <= PATHS - 10, "{missing} paths were fetched again although 10 had arrived");
    lab.check_complete()
}

/// Continuous garbage collection does not remove paths that are being fetched.
pub(crate) fn gc_during_fetch(context: &mut Context) -> anyhow::Result<()> {
    let lab = Lab::start(context, 2, &ClosureSize { paths: 60, bytes: 32 << 20 })?;
    let target = lab.target()?;
    let peer = Lab::serve(lab.source(0)?, 7000, "--rate 1500000")?;
    lab.start_fetch(&[&peer], &format!("--root {ROOT}"))?;
    lab.wait_for_paths(2)?;
    let mut collections = 0;
    while !lab.fetch_output()?.lines().any(super::is_final_line) {
        target.run_ok(&["nix-store", "--gc"])?;
        collections += 1;
    }
    expect_text(&lab.fetched()?, "\nfetched")?;
    ensure!(collections > 1, "the fetch ended before a garbage collection did");
    target.run_ok(&["nix-store", "--gc"])?;
    lab.check_complete()?;
    lab.forget()?;
    lab.check_absent()
}

/// A fetch fails over to another peer, and reuses a peer that restarts.
pub(crate) fn peer_dies_mid_transfer(context: &mut Context) -> anyhow::Result<()> {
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

/// A closure that does not fit is rejected in advance. A disk that fills up during a fetch leaves nothing registered.
pub(crate) fn store_full(context: &mut Context) -> anyhow::Result<()> {
    let lab = Lab::start(context, 2, &ClosureSize { paths: 12, bytes: 40 << 20 })?;
    let target = lab.target()?;
    target.shell("mkdir -p /nix/store; mount -t tmpfs -o size=80m,mode=1775,gid=nixbld tmpfs /nix/store")?;
    let peer = Lab::serve(lab.source(0)?, 7000, "--rate 3000000")?;
    let refused = lab.fetch(&[&peer], "--progress")?;
    let printed = refused.unexpected("was not rejected");
    ensure!(
        !refused.status.success() && refused.stdout.contains("not enough space in the Nix store: 12 paths"),
        "{printed}"
    );
    ensure!(!refused.stdout.contains("0 of"), "the transfer started before the rejection: {printed}");
    lab.check_absent()?;

    target.run_ok(&["mount", "-o", "remount,size=120m", "/nix/store"])?;
    lab.start_fetch(&[&peer], "")?;
    lab.wait_for_paths(1)?;
    target.run(&["dd", "if=/dev/zero", "of=/nix/store/.filler", "bs=1M"])?;
    let printed = lab.fetched()?;
    ensure!(printed.contains("not fetched: cannot import the closure into the Nix store"), "{printed}");
    ensure!(printed.contains("No space left"), "the cause is not named: {printed}");
    lab.check_absent()?;

    target.shell("rm /nix/store/.filler")?;
    lab.fetch(&[&peer], "")?.ok().context("the fetch did not resume after space was freed")?;
    lab.check_complete()
}
