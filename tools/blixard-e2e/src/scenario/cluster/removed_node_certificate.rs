//! A node that was removed keeps its keys, and they open nothing.

use anyhow::{Context as _, ensure};

use super::{await_voters, kill_leader, leader, three};
use crate::host::Host;
use crate::scenario::{Context, Needs, Scenario};
use crate::wait::{self, Seen};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "removed_node_certificate",
    shows: "a leader that is removed hands over first, of two servers too; what was removed is refused with its old certificate",
    needs: Needs::Blixard,
    run,
};

fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = three(context)?;
    let [first, ..] = hosts.as_slice() else { anyhow::bail!("no hosts") };
    // Node 1 runs the guests' role; a witness goes, after it was made to lead.
    let goes = leader_other_than(&hosts, first)?;
    first.run_ok(&["blixard", "node", "remove", goes.name()])?;
    let nodes = first.run_ok(&["blixard", "node", "list"])?;
    ensure!(!nodes.contains(goes.name()), "it is still listed: {nodes}");
    ensure!(leader(&hosts, first)?.name() != goes.name(), "it still leads");
    await_voters(first, 1)?;

    goes.run_ok(&["systemctl", "restart", "blixardd"])?;
    wait::until("its certificate to be refused", super::LIMIT, || {
        // It turns to the leader that it knew last, which may be either.
        let left = hosts.iter().filter(|host| host.name() != goes.name());
        let journal = left.map(|host| host.journal("blixardd")).collect::<anyhow::Result<String>>()?;
        let refused = journal.contains("Revoked");
        Ok(if refused { Seen::Done(()) } else { Seen::Instead(journal) })
    })?;
    wait::until("the removed server to say so", super::LIMIT, || {
        let journal = goes.journal("blixardd")?;
        let says = journal.contains("it was removed from the cluster");
        Ok(if says { Seen::Done(()) } else { Seen::Instead(journal) })
    })?;
    super::refused_as_cut_off(goes, &["blixard", "vm", "list"])?;
    first.run_ok(&["blixard", "vm", "list"])?;
    leader_of_two(&hosts, goes)
}

/// Of the two servers that are left only one votes, and leads; it goes all the same, and the other goes on alone.
fn leader_of_two(hosts: &[Host], gone: &Host) -> anyhow::Result<()> {
    let left: Vec<&Host> = hosts.iter().filter(|host| host.name() != gone.name()).collect();
    let asked = left.first().context("no hosts")?;
    let leads = leader(hosts, asked)?;
    let stays = left.into_iter().find(|host| host.name() != leads.name()).context("no other server")?;
    stays.run_ok(&["blixard", "node", "remove", leads.name()])?;
    await_voters(stays, 1)?;
    ensure!(leader(hosts, stays)?.name() == stays.name(), "another one leads");
    let nodes = stays.run_ok(&["blixard", "node", "list"])?;
    ensure!(!nodes.contains(leads.name()), "it is still listed: {nodes}");
    stays.run_ok(&["blixard", "vm", "list"]).map(drop)
}

/// Kills this server for as long as it leads, and gives who does then.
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
