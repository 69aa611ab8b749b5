//! A rolling update of three replicas on three hosts, while clients use the published port.
//!
//! The first leader runs no VMs, so that killing its machine tests the rollout and not a failover.

pub(super) mod secret;
pub(super) mod surge;

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::Context;
use super::cluster::{Kind, await_ready, await_spreading, await_voters, init, join, leader, text};
use super::guest::{Guest, field};
use crate::host::Host;
use crate::tap_guest::{self, Client, PORT, Web};

const REPLICAS: [&str; 3] = ["web-0", "web-1", "web-2"];
const FIRST: Web<'_> = Web { version: "one", replicas: 3, boot_seconds: 1, update: "minHealthyMs = 3000;" };
const SECOND: Web<'_> = Web { version: "two", ..FIRST };

/// Three hosts, and a leader that runs no VMs.
struct Rig<'a> {
    nodes: &'a [Host],
    builder: &'a Host,
    /// The builder, another server, and a host without the log.
    hosts: [&'a Host; 3],
}

impl<'a> Rig<'a> {
    fn start(context: &'a mut Context) -> anyhow::Result<Self> {
        let binaries = context.binaries()?;
        let nodes = context.test_cluster(4)?.hosts();
        let [witness, builder, server, worker] = nodes else { anyhow::bail!("expected four hosts") };
        init(witness, &binaries, Kind::Witness, "")?;
        for (host, kind) in [(builder, Kind::AllRoles), (server, Kind::Runs), (worker, Kind::Host)] {
            tap_guest::install(host)?;
            join(host, &binaries, witness, kind)?;
        }
        await_voters(builder, 3)?;
        let hosts = [builder, server, worker];
        for host in hosts {
            await_ready(builder, host)?;
        }
        await_spreading(nodes)?;
        Ok(Self { nodes, builder, hosts })
    }

    fn clients(&self) -> anyhow::Result<[Client<'a>; 2]> {
        let [_, server, worker] = self.hosts;
        for host in [server, worker] {
            host.await_success(&format!("curl -sSf --max-time 2 localhost:{PORT}"))?;
        }
        Ok([Client::start(server)?, Client::start(worker)?])
    }

    /// Returns the distinct pages of both clients. Fails if a request has failed.
    fn stop(clients: [Client<'_>; 2]) -> anyhow::Result<BTreeSet<String>> {
        let mut pages = BTreeSet::new();
        for client in clients {
            let requests = client.stop()?;
            ensure!(requests.failures.is_empty(), "requests failed: {:#?}", requests.failures);
            pages.extend(requests.pages);
        }
        Ok(pages)
    }

    fn kill_leader(&self) -> anyhow::Result<()> {
        let leading = leader(self.nodes, self.builder)?;
        if self.nodes.first().is_some_and(|witness| witness.name() == leading.name()) {
            return leading.kill();
        }
        // An election has moved the leadership to a host. Its VMs outlive the daemon, which systemd restarts.
        leading.run_ok(&["systemctl", "kill", "--signal=KILL", "blixardd"]).map(drop)
    }

    fn await_result(&self, number: u64, result: &str) -> anyhow::Result<()> {
        let show = format!(r#"blixard deployment show {number} --json | grep '^  "status": "{result}"'"#);
        self.builder.await_success(&show).map(drop)
    }

    /// The main processes of the units with these names.
    fn processes(&self, names: &[&'static str]) -> anyhow::Result<Vec<u32>> {
        let mut found = Vec::new();
        for &name in names {
            for host in self.hosts {
                found.extend(Guest { host, name }.main_pid()?);
            }
        }
        Ok(found)
    }
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let rig = Rig::start(context)?;
    let Rig { builder, hosts, .. } = rig;
    builder.run_ok(&["blixard", "deploy", FIRST.write(builder)?])?;
    builder.await_success("blixard network check")?;
    let placed = of_replicas(builder, &REPLICAS, |vm| text(vm, "node").to_owned())?;
    ensure!(placed.iter().collect::<BTreeSet<_>>().len() == 3, "the replicas are not spread: {placed:?}");
    await_served(&hosts, FIRST)?;

    let clients = rig.clients()?;
    update_survives_cli_and_leader(&rig, &clients[0])?;
    await_served(&hosts, SECOND)?;
    deploy_replicas(&rig, 4)?;
    deploy_replicas(&rig, 2)?;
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

fn update_survives_cli_and_leader(rig: &Rig<'_>, client: &Client<'_>) -> anyhow::Result<()> {
    let (builder, flake) = (rig.builder, SECOND.write(rig.builder)?);
    builder.run_ok(&["systemd-run", "--quiet", "--unit=deploy", "--uid=root", "blixard", "deploy", flake])?;
    client.await_version(SECOND.version)?;
    let generations = || of_replicas(builder, &REPLICAS, |vm| field(vm, "generation").as_u64());
    let midway = generations()?;
    builder.run_ok(&["systemctl", "kill", "--signal=KILL", "deploy"])?;
    rig.kill_leader()?;
    ensure!(midway.contains(&Some(1)), "the rollout had already reached every replica: {midway:?}");

    rig.await_result(2, "succeeded")?;
    let finished = generations()?;
    ensure!(finished == [Some(2); 3], "not every replica was updated: {finished:?}");
    Ok(())
}

/// Changes the number of replicas, and checks that the remaining ones keep running.
fn deploy_replicas(rig: &Rig<'_>, replicas: u32) -> anyhow::Result<()> {
    let (builder, hosts) = (rig.builder, &rig.hosts);
    let processes = || rig.processes(&REPLICAS.into_iter().take(replicas as usize).collect::<Vec<_>>());
    let (before, web) = (processes()?, Web { replicas, ..SECOND });
    builder.run_ok(&["blixard", "deploy", web.write(builder)?])?;
    await_served(hosts, web)?;
    builder.await_success(&format!("[ $(blixard vm list -q | wc -l) = {replicas} ]"))?;
    ensure!(!before.is_empty() && processes()? == before, "scaling to {replicas} restarted a replica");
    Ok(())
}
