//! The certificate of a removed node no longer grants access.

use anyhow::{Context as _, ensure};

use super::{await_voters, kill_leader, leader, three};
use crate::host::Host;
use crate::scenario::Context;
use crate::wait::{self, Seen};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = three(context)?;
    let [first, ..] = hosts.as_slice() else { anyhow::bail!("no hosts") };
    // Node 1 is the only host, so make another server the leader and remove that.
    let goes = leader_other_than(&hosts, first)?;
    first.run_ok(&["blixard", "node", "remove", goes.name()])?;
    let nodes = first.run_ok(&["blixard", "node", "list"])?;
    ensure!(!nodes.contains(goes.name()), "the removed node is still listed: {nodes}");
    ensure!(leader(&hosts, first)?.name() != goes.name(), "the removed node is still the leader");
    await_voters(first, 1)?;

    goes.run_ok(&["systemctl", "restart", "blixardd"])?;
    wait::until("the certificate to be rejected", super::LIMIT, || {
        // The removed node contacts its last known leader, which may be either server.
        let left = hosts.iter().filter(|host| host.name() != goes.name());
        let journal = left.map(|host| host.journal("blixardd")).collect::<anyhow::Result<String>>()?;
        // The removal has rotated the authority, unless that is still in progress.
        let refused = journal.contains("UnknownCA") || journal.contains("Revoked");
        Ok(if refused { Seen::Done(()) } else { Seen::Instead(journal) })
    })?;
    wait::until("the removed server to log its removal", super::LIMIT, || {
        let journal = goes.journal("blixardd")?;
        let mentions = journal.contains("it was removed from the cluster");
        Ok(if mentions { Seen::Done(()) } else { Seen::Instead(journal) })
    })?;
    super::check_no_quorum(goes, &["blixard", "vm", "list"])?;
    first.run_ok(&["blixard", "vm", "list"])?;
    leader_of_two(&hosts, goes)
}

/// Of the two remaining servers, only the leader votes. It can still be removed, and the other continues alone.
fn leader_of_two(hosts: &[Host], gone: &Host) -> anyhow::Result<()> {
    let left: Vec<&Host> = hosts.iter().filter(|host| host.name() != gone.name()).collect();
    let queried = left.first().context("no hosts")?;
    let leads = leader(hosts, queried)?;
    let stays = left.into_iter().find(|host| host.name() != leads.name()).context("no other server")?;
    stays.run_ok(&["blixard", "node", "remove", leads.name()])?;
    await_voters(stays, 1)?;
    ensure!(leader(hosts, stays)?.name() == stays.name(), "the remaining server is not the leader");
    let nodes = stays.run_ok(&["blixard", "node", "list"])?;
    ensure!(!nodes.contains(leads.name()), "the removed node is still listed: {nodes}");
    stays.run_ok(&["blixard", "vm", "list"]).map(drop)
}

/// Kills `first`'s daemon until another server leads, and returns that server.
fn leader_other_than<'a>(hosts: &'a [Host], first: &Host) -> anyhow::Result<&'a Host> {
    wait::until("another leader", super::LIMIT, || {
        await_voters(first, hosts.len())?;
        let leads = leader(hosts, first)?;
        if leads.name() != first.name() {
            return Ok(Seen::Done(leads));
        }
        kill_leader(hosts)?;
        Ok(Seen::Instead(first.name().to_owned()))
    })
}
