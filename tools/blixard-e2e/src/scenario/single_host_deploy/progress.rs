//! `deploy --no-wait`, `deploy --timeout`, and the live table on a pseudo-terminal.

use anyhow::ensure;

use crate::host::Host;
use crate::runners::{self, Runner};
use crate::scenario::guest::Guest;
use crate::{expect_text, expect_texts};

const QUICK: Runner<'static> = Runner::sleeper("quick");
/// Does not become healthy during the scenario.
const SLOW: Runner<'static> =
    Runner::sleeper("slow").with_spec("health = { activeForMs = 600000; deadlineMs = 900000; };");

pub(super) fn check(host: &Host) -> anyhow::Result<()> {
    timeout_cancels_build(host)?;
    no_wait_returns_before_vms_are_healthy(host)?;
    no_wait_prunes(host)?;
    terminal_shows_live_table(host)
}

/// Deploys with a timeout that must expire, and returns standard error.
fn time_out(host: &Host, flake: &str) -> anyhow::Result<String> {
    let output = host.run(&["blixard", "deploy", flake, "--timeout", "5s"])?;
    ensure!(output.status.code() == Some(8), "{}", output.unexpected("should have timed out"));
    Ok(output.stderr)
}

fn timeout_cancels_build(host: &Host) -> anyhow::Result<()> {
    let flake = runners::write(host, &[Runner { build: "sleep 613", ..QUICK }])?;
    let printed = time_out(host, flake)?;
    ensure!(printed.contains("error: timed out after 5s"), "{printed}");
    ensure!(!printed.contains("was committed, but"), "{printed}");
    host.await_success("! grep -qsa 'sleep.61[3]' /proc/[0-9]*/cmdline")?;
    ensure!(!host.shell("blixard vm list -q")?.contains("quick"), "the cancelled deployment was committed");
    Ok(())
}

fn no_wait_returns_before_vms_are_healthy(host: &Host) -> anyhow::Result<()> {
    let flake = runners::write(host, &[QUICK, SLOW])?;
    let printed = host.shell(&format!("blixard deploy {flake} --no-wait 2>&1"))?;
    ensure!(printed.contains("committed the deployment of 2 VMs"), "{printed}");
    ensure!(printed.contains("`blixard vm list --watch`"), "{printed}");
    Guest { host, name: "quick" }.await_status("healthy")?;
    Guest { host, name: "slow" }.await_status("running")?;

    let printed = time_out(host, flake)?;
    ensure!(printed.contains("using the cached evaluation"), "--no-wait disconnected too early: {printed}");
    let error = "was committed, but 1 of 2 VMs is not healthy yet\n  default/slow: running on";
    expect_text(&printed, error)
}

fn no_wait_prunes(host: &Host) -> anyhow::Result<()> {
    let flake = runners::write(host, &[QUICK])?;
    let printed = host.shell(&format!("blixard deploy {flake} --no-wait --prune 2>&1"))?;
    expect_texts(&printed, &["default/slow: removed from the flake", "volumes are kept"])?;
    host.await_success("blixard vm show slow || code=$?; [ \"${code-}\" = 5 ]").map(drop)
}

fn terminal_shows_live_table(host: &Host) -> anyhow::Result<()> {
    let late = Runner::sleeper("late").with_spec("health.activeForMs = 3000;");
    let flake = runners::write(host, &[late, QUICK, Runner::sleeper("third"), Runner::sleeper("fourth")])?;
    // The FIFO keeps the input of `script` open.
    host.run_ok(&["mkfifo", "/root/no-keys"])?;
    let on_terminal = |variables: &str| {
        let command = format!("stty cols 50 rows 5; {variables} blixard deploy {flake}");
        host.shell(&format!("script -qfec '{command}' /dev/null <> /root/no-keys"))
    };

    let output = on_terminal("TERM=xterm NO_COLOR=1")?;
    // Each frame is written with line wrapping off.
    let frames = output.split("\u{1b}[?7l").skip(1).filter_map(|rest| rest.split_once("\u{1b}[?7h"));
    let frames: Vec<&str> = frames.map(|(frame, _)| frame).collect();
    let fits =
        |frame: &&str| frame.lines().count() == 4 && frame.lines().all(|line| line.chars().count() < 50);
    ensure!(frames.iter().all(fits), "a frame does not fit the terminal: {frames:#?}");
    let rows = frames.iter().flat_map(|frame| frame.lines());
    let mut checking: Vec<&str> = rows.filter(|row| row.starts_with("default/late    checking")).collect();
    checking.dedup();
    ensure!(checking.len() > 1, "the elapsed time did not advance: {frames:#?}");
    let end = output.rsplit("\u{1b}[J").next().unwrap_or_default();
    ensure!(end.matches(" healthy ").count() == 4 && !end.contains('\u{1b}'), "{end:?}");

    let output = on_terminal("TERM=xterm NO_COLOR=")?;
    ensure!(output.contains("\u{1b}[32mhealthy"), "{output:?}");
    let output = on_terminal("TERM=dumb")?;
    ensure!(output.contains("default/late: healthy on") && !output.contains('\u{1b}'), "{output:?}");
    Ok(())
}
