//! Two of three servers are lost. The third recovers from its own state, one rejoins, and one joins as a
//! new node.

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::super::cluster::{await_voters, check_no_quorum, cluster_status, members, token};
use super::{LIMIT, Trio, await_healthy, figure};
use crate::fixture::Fixture;
use crate::host::Host;
use crate::scenario::Context;
use crate::wait::{self, Seen};

const VMS: [&str; 3] = ["sleeper-1", "sleeper-2", "sleeper-3"];
const DATA: &str = "/var/lib/blixard";
const RECOVER: [&str; 4] = ["blixardd", "--config", "/etc/blixard/blixardd.toml", "recover"];

/// The minimum quarantine of a new cluster incarnation: the default lease extension, clock drift and the heartbeat
/// timeout.
const QUARANTINE: Duration = Duration::from_millis(129_925);

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with(context, "default", Fixture::Sleepers(3), &VMS)?;
    let [one, two, left] = trio.hosts.as_slice() else { anyhow::bail!("expected three hosts") };
    let killed = trio.watch.now();
    one.kill()?;
    two.kill()?;
    // Without a quorum, the survivor's own lease expires too.
    wait::until("all VMs to stop", LIMIT, || {
        let spans = trio.watch.spans();
        let run = spans.iter().any(|span| span.to.is_none());
        Ok(if run { Seen::Instead(format!("{spans:?}")) } else { Seen::Done(()) })
    })?;
    check_no_quorum(left, &["blixard", "vm", "list"])?;

    let begun = recover(&trio, left)?;
    figure("from the loss until the recovery", killed, begun);
    await_voters(left, 1)?;
    for vm in VMS {
        await_healthy(left, vm)?;
        let run = trio.await_run(vm)?;
        figure(&format!("from the recovery until {vm} is active"), begun, run.from);
        ensure!(run.from >= begun + QUARANTINE, "an old lease could still have been valid: {run:?}");
    }
    trio.check_never_twice()?;

    // Together, the lost servers are a majority of the old cluster. They must start nothing.
    one.boot()?;
    two.boot()?;
    for lost in [one, two] {
        lost.await_success("{ blixard status 2>&1 || true; } | grep 'blixardd rejoin'")?;
    }
    await_voters(left, 1)?;
    let named = token(left, &["--node", one.name()])?;
    one.shell(&format!("systemctl stop blixardd; blixardd rejoin {named}; systemctl start blixardd"))?;
    join_again(left, two)?;
    await_voters(left, 3)?;
    for vm in VMS {
        await_healthy(left, vm)?;
    }
    trio.check_never_twice()
}

/// Recovers a cluster from one server. Returns the instant before its daemon was started.
fn recover(trio: &Trio, left: &Host) -> anyhow::Result<Duration> {
    let while_running = left.run(&[RECOVER.as_slice(), &["--confirm"]].concat())?.refused()?;
    ensure!(
        while_running.contains("in use by another process"),
        "recovery while the daemon runs: {while_running}"
    );
    left.run_ok(&["systemctl", "stop", "blixardd"])?;
    let queried = left.run(&RECOVER)?;
    ensure!(queried.status.code() == Some(6), "{}", queried.unexpected("should only have printed its plan"));
    for words in [
        "certificates revoked: n1, n2.",
        "3 VMs will be rescheduled, at the earliest 130 s",
        "Nothing was changed.",
    ] {
        ensure!(queried.stdout.contains(words), "no {words:?} in {}", queried.stdout);
    }
    left.run_ok(&[RECOVER.as_slice(), &["--confirm"]].concat())?;
    let begun = trio.watch.now();
    left.run_ok(&["systemctl", "start", "blixardd"])?;
    Ok(begun)
}

/// Wipes a lost server's state and joins it as a new node.
fn join_again(left: &Host, lost: &Host) -> anyhow::Result<()> {
    let name = lost.name();
    left.run_ok(&["blixard", "node", "remove", name]).context("removing a lost node")?;
    let status = cluster_status(left, &[])?;
    ensure!(members(&status).len() < 3, "{status}");
    lost.run_ok(&["systemctl", "stop", "blixardd"])?;
    lost.run_ok(&["mv", DATA, "/var/lib/blixard-before"])?;
    lost.run_ok(&["rm", "-r", "/nix/var/nix/gcroots/blixard"])?;
    lost.write("/etc/blixard/join", token(left, &[])?, 0o600)?;
    lost.run_ok(&["systemctl", "start", "blixardd"]).map(drop)
}
