//! `blixard top` on leaders and followers while nodes die.

use anyhow::ensure;

use super::Context;
use super::cluster::{Kind, init, join};
use crate::host::Host;
use crate::runners::{self, Runner};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [first, second, third, worker] = &context.hosts()?;
    init(first, &binaries, Kind::AllRoles, "")?;
    runners::deploy(first, &[Runner::sleeper("web")])?;
    for (host, kind) in [(second, Kind::Witness), (third, Kind::Witness), (worker, Kind::Host)] {
        join(host, &binaries, first, kind)?;
    }
    first.await_success(
        "[ $(blixard cluster status | grep -cw learner) = 0 ] && blixard status | grep '4 ready'",
    )?;
    await_top(&[first, second, worker], "4/4 nodes up, 1/1 VMs healthy")?;
    live_table_ends_with_interrupt(second)?;

    first.run_ok(&["blixard", "cluster", "failover", "pause"])?;
    worker.run_ok(&["systemctl", "kill", "--signal=STOP", "blixardd"])?;
    await_top(&[first, second], &format!("3/4 nodes up.*{} does not respond", worker.name()))?;
    worker.run_ok(&["systemctl", "kill", "--signal=CONT", "blixardd"])?;
    await_top(&[first, second], "4/4 nodes up.*failover is paused")?;

    third.kill()?;
    await_top(&[first, second], &format!("3/4 nodes up.*{} does not respond", third.name()))?;
    second.kill()?;
    await_top(&[first], "2/4 nodes up.*quorum")?;
    // The worker's heartbeats have stopped, so only probes show that it is alive.
    for _ in 0..5 {
        let shown = first.shell("sleep 1; timeout 4 blixard top nodes 2>&1")?;
        ensure!(
            shown.contains("2/4 nodes up") && shown.matches("MiB").count() == 2,
            "without a quorum:\n{shown}"
        );
    }
    worker.kill()?;
    await_top(&[first], "1/4 nodes up")
}

fn await_top(hosts: &[&Host], pattern: &str) -> anyhow::Result<()> {
    let script = format!("blixard top 2>&1 | tee /tmp/top >&2; grep '{pattern}' /tmp/top");
    hosts.iter().try_for_each(|host| host.await_success(&script).map(drop))
}

/// `script` provides the terminal, and returns the command's exit code.
fn live_table_ends_with_interrupt(host: &Host) -> anyhow::Result<()> {
    let shown = host.shell(
        "{ until grep -qs quit /tmp/screen; do sleep 0.2; done; printf '\\003'; } |
        TERM=xterm script -qefc 'exec blixard top' /tmp/screen",
    )?;
    ensure!(shown.contains("default/web") && shown.ends_with("\u{1b}[J"), "the terminal received {shown:?}");
    Ok(())
}
