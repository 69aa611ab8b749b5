//! A server with a full disk stops, the others continue, and it rejoins once space is freed.

use anyhow::{Context as _, ensure};

use super::writers::{self, WriteKind};
use super::{await_equal_states, await_voters, leader, three};
use crate::scenario::Context;
use crate::wait::{self, Seen};

/// Enough to use up the log's preallocated space within the timeout.
const WRITERS: u32 = 16;

/// Moves the log to a file system that is small enough to fill. The log reserves only half of the space that is free.
const SMALL_DISK: &str = "
systemctl stop blixardd
mv /var/lib/blixard /var/lib/blixard.was; mkdir -m 700 /var/lib/blixard
mount -t tmpfs -o size=96m,mode=700 tmpfs /var/lib/blixard
cp -a /var/lib/blixard.was/. /var/lib/blixard/
fallocate -l $(($(df --output=avail /var/lib/blixard | tail -n 1) - 1024))K /var/lib/blixard/filler.first
systemctl start blixardd
";

/// Does not wait, because the daemon may stop again before it is ready.
const RESTART: &str =
    "systemctl stop blixardd; systemctl reset-failed blixardd || true; systemctl start --no-block blixardd";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = three(context)?;
    let [first, .., last] = &hosts;
    let binaries = context.binaries()?;
    let vms = writers::deploy_sleepers(first, WRITERS)?;
    last.shell(SMALL_DISK)?;
    await_voters(first, hosts.len())?;
    writers::start(first, &binaries, WriteKind::Toggle, &vms)?;
    last.shell("dd if=/dev/zero of=/var/lib/blixard/filler bs=1M 2>/dev/null || true")?;
    last.await_logged("the Raft node stopped")?;
    writers::await_writes(first, 3).context("writing through the other servers")?;
    let openings = |journal: &str| journal.matches("opened the Raft log").count();
    let before = openings(&last.journal("blixardd")?);
    last.shell(RESTART).context("restarting on the full disk")?;
    wait::until("the full server to open its log", super::LIMIT, || {
        let journal = last.journal("blixardd")?;
        let opened = openings(&journal) > before;
        Ok(if opened { Seen::Done(()) } else { Seen::Instead(journal) })
    })?;
    ensure!(leader(&hosts, first)?.name() != last.name(), "the server with the full disk is the leader");
    last.shell(&format!("rm /var/lib/blixard/filler*; {RESTART}"))
        .context("restarting after freeing space")?;
    await_voters(first, hosts.len())?;
    let due = writers::stop(first)?;
    await_equal_states(&hosts)?;
    hosts.iter().try_for_each(|host| writers::check(&due, host))
}
