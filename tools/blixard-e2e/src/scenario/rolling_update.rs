//! A rolling update of three replicas on three hosts, while clients use the published port.
//!
//! The first leader runs no VMs, so that killing its machine tests the rollout and not a failover.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::cluster::{Kind, await_voters, bootstrap_config, join, leader, text};
use super::guest::{Guest, field};
use super::{Area, Context, Needs, Scenario, Tier};
use crate::host::Host;
use crate::tap_guest::{self, Client, PORT, Web};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "rolling_update",
    shows: "replicas share a name and a port; a rolling update fails no request, although the CLI and the leader die",
    tier: Tier::Long,
    area: Area::Deploy,
    needs: Needs::Blixard,
    run,
};

const REPLICAS: [&str; 3] = ["web-0", "web-1", "web-2"];
const FIRST: Web<'_> = Web { version: "one", replicas: 3, boot_seconds: 1, update: "minHealthyMs = 3000;" };
const SECOND: Web<'_> = Web { version: "two", ..FIRST };

fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let nodes = context.test_cluster(4)?.hosts();
    let [witness, builder, server, worker] = nodes else { anyhow::bail!("expected four hosts") };
    witness.install_blixard_with(&binaries, &bootstrap_config(witness, Kind::Witness))?;
    witness.run_ok(&["blixard", "cluster", "init"])?;
    for (host, kind) in [(builder, Kind::AllRoles), (server, Kind::Runs), (worker, Kind::Host)] {
        tap_guest::install(host)?;
        join(host, &binaries, witness, kind)?;
    }
    await_voters(builder, 3)?;
    let hosts = [builder, server, worker];
    for host in hosts {
        builder.await_success(&format!("blixard node list | grep -w {} | grep -w ready", host.name()))?;
    }

    builder.run_ok(&["blixard", "deploy", FIRST.write(builder)?])?;
    builder.await_success("blixard network check")?;
    let placed = of_replicas(builder, &REPLICAS, |vm| text(vm, "node").to_owned())?;
    ensure!(placed.iter().collect::<BTreeSet<_>>().len() == 3, "the replicas are not spread: {placed:?}");
    await_served(&hosts, FIRST)?;

    let clients = [Client::start(server)?, Client::start(worker)?];
    update_survives_cli_and_leader(nodes, builder, &clients[0])?;
    await_served(&hosts, SECOND)?;
    scale(&hosts, 4)?;
    scale(&hosts, 2)?;
    for client in clients {
        let requests = client.stop()?;
        ensure!(requests.failures.is_empty(), "requests failed: {:#?}", requests.failures);
        let distinct: BTreeSet<_> = requests.pages.iter().collect();
        ensure!(
            distinct.len() == 3 + 4,
            "a client did not reach every replica of both versions: {distinct:?}"
        );
    }
    Ok(())
}

fn of_replicas<T>(host: &Host, names: &[&'static str], read: impl Fn(&Value) -> T) -> anyhow::Result<Vec<T>> {
    names.iter().map(|&name| Ok(read(&Guest { host, name }.shown()?))).collect()
}

/// Waits until the published port of each host, and DNS, lead to exactly the replicas of `web`.
fn await_served(hosts: &[&Host], web: Web<'_>) -> anyhow::Result<()> {
    let queried = hosts.first().context("no hosts")?;
    let names: Vec<_> = REPLICAS.into_iter().chain(["web-3"]).take(web.replicas as usize).collect();
    let mut addresses = of_replicas(queried, &names, |vm| text(vm, "address").to_owned())?;
    let get = format!("curl -sS --max-time 2 localhost:{PORT}");
    for (name, address) in names.iter().zip(&addresses) {
        queried.await_success(&format!("{get}/dns/{name}.default.internal | grep -xF {address}"))?;
    }
    addresses.sort();
    let pages: Vec<_> = addresses.iter().map(|address| format!("page {} {address}", web.version)).collect();
    for host in hosts {
        let seen = format!("for _ in {{1..12}}; do {get} || echo failed; done | LC_ALL=C sort -u");
        host.await_success(&format!("diff <({seen}) <(echo '{}')", pages.join("\n")))?;
        host.await_success(&format!("diff <({get}/dns/web) <(echo {})", addresses.join(" ")))?;
    }
    Ok(())
}

fn update_survives_cli_and_leader(nodes: &[Host], builder: &Host, client: &Client<'_>) -> anyhow::Result<()> {
    let flake = SECOND.write(builder)?;
    let leading = leader(nodes, builder)?;
    builder.run_ok(&["systemd-run", "--quiet", "--unit=deploy", "--uid=root", "blixard", "deploy", flake])?;
    client.await_version(SECOND.version)?;
    let generations = || of_replicas(builder, &REPLICAS, |vm| field(vm, "generation").as_u64());
    let midway = generations()?;
    builder.run_ok(&["systemctl", "kill", "--signal=KILL", "deploy"])?;
    if nodes.first().is_some_and(|witness| witness.name() == leading.name()) {
        leading.kill()?;
    } else {
        // An election has moved the leadership to a host. Its replica outlives the daemon, which systemd restarts.
        leading.run_ok(&["systemctl", "kill", "--signal=KILL", "blixardd"])?;
    }
    ensure!(midway.contains(&Some(1)), "the rollout had already reached every replica: {midway:?}");

    builder.await_success(r#"blixard deployment show 2 --json | grep '"status": "succeeded"'"#)?;
    let finished = generations()?;
    ensure!(finished == [Some(2); 3], "not every replica was updated: {finished:?}");
    Ok(())
}

/// Changes the number of replicas, and checks that the remaining ones keep running.
fn scale(hosts: &[&Host], replicas: u32) -> anyhow::Result<()> {
    let builder = hosts.first().context("no hosts")?;
    let processes = || {
        let mut found = Vec::new();
        for name in REPLICAS.into_iter().take(replicas as usize) {
            for &host in hosts {
                found.extend(Guest { host, name }.main_pid()?);
            }
        }
        anyhow::Ok(found)
    };
    let (before, web) = (processes()?, Web { replicas, ..SECOND });
    builder.run_ok(&["blixard", "deploy", web.write(builder)?])?;
    await_served(hosts, web)?;
    builder.await_success(&format!("[ $(blixard vm list -q | wc -l) = {replicas} ]"))?;
    ensure!(!before.is_empty() && processes()? == before, "scaling to {replicas} restarted a replica");
    Ok(())
}
