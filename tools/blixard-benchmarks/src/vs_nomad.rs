//! `vs-nomad`: Blixard compared with Nomad, on the same three test hosts.
//!
//! Each product has three servers with default settings, which also run its 20 sleeping services. The starts alternate.
//! Everything else is measured on both at once, so that they face the same machine and the same fault. Results come
//! from the hosts' processes, not from what a product reports.

mod nomad;
mod processes;

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use blixard_e2e::Workspace;
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::runners::{self, Runner};
use blixard_e2e::scenario::{Kind, await_ready, init, join_with};
use blixard_e2e::step;
use blixard_e2e::test_cluster::TestCluster;

use super::outcome::{Better, Limit, NO_LIMIT, Ratio, alternate};
use super::{Bench, Outcome, testbed};
use processes::{Product, Services};

pub(crate) const BENCH: Bench = Bench {
    name: "vs-nomad",
    measures: "three servers with 20 services, compared with Nomad: start, idle CPU, memory, failover, partition",
    run,
};

const SERVICES: usize = 20;
const START_ROUNDS: u32 = 5;
const ROUNDS: u32 = 3;
/// Both products finish their work after a start within this time. Nomad watches a new service for 10 s.
const SETTLE: Duration = Duration::from_secs(12);
const IDLE: Duration = Duration::from_secs(15);
/// Longer than either product needs to replace a host's services.
const PARTITION: Duration = Duration::from_secs(40);
const WAIT_LIMIT: Duration = Duration::from_mins(2);
const START_POLL: Duration = Duration::from_millis(25);
const POLL: Duration = Duration::from_millis(100);
const BOTH: [Product; 2] = [Product::Blixard, Product::Nomad];

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    let program = nomad::program(workspace)?;
    step::build_release(workspace)?;
    let test_cluster = testbed::start(workspace, 3)?;
    let hosts = test_cluster.hosts();
    form_cluster(hosts, &Binaries::released(workspace)?)?;
    nomad::form_cluster(hosts, &program)?;
    write_flake(hosts)?;

    let mut outcome = Outcome::new(BENCH.name, ROUNDS);
    let mut add = |metric, unit, pairs, must, goal| {
        step::say(&format!("{metric}: {pairs:.2?}"));
        outcome.add_rounds(metric, unit, pairs, Ratio { must, goal });
    };
    add("start of 20 services", "s", starts(hosts)?, 0.9, 0.6);
    start_both(hosts)?;
    add("idle CPU time per second", "ms", idle_cpu(hosts)?, 0.5, 0.2);
    let memory = |product| processes::megabytes(hosts, product);
    add("memory", "MB", vec![(memory(Product::Blixard)?, memory(Product::Nomad)?)], 0.1, 0.05);
    add("failover", "s", (0..ROUNDS).map(|_| failover(hosts)).collect::<anyhow::Result<_>>()?, 0.4, 0.15);
    let [ours, peer] = partition(&test_cluster)?;
    for (metric, ours, must) in [("a service ran twice", ours, 0.0), ("the same, with Nomad", peer, NO_LIMIT)]
    {
        outcome.add_limit(&Limit { metric, unit: "s", ours, must }, Better::Lower);
    }
    test_cluster.end().map(|()| outcome)
}

/// Writes Blixard's services as a flake on the first host.
fn write_flake(hosts: &[Host]) -> anyhow::Result<()> {
    let first = hosts.first().context("no hosts")?;
    let command = |index| format!("exec sleep {}", Product::Blixard.arguments(index).join(" "));
    let services: Vec<_> = (0..SERVICES).map(|index| (format!("service-{index}"), command(index))).collect();
    let runners: Vec<_> = services.iter().map(|(name, script)| Runner::new(name, script)).collect();
    runners::write(first, &runners).map(drop)
}

/// Times the starts after a first one, which builds and distributes the closures.
fn starts(hosts: &[Host]) -> anyhow::Result<Vec<(f64, f64)>> {
    let round =
        |product| timed_start(hosts, product).and_then(|seconds| remove(hosts, product).map(|()| seconds));
    BOTH.into_iter().try_for_each(|product| round(product).map(drop))?;
    alternate(START_ROUNDS, || round(Product::Blixard), || round(Product::Nomad))
}

/// Removes the product's services, and waits until the machine is quiet.
fn remove(hosts: &[Host], product: Product) -> anyhow::Result<()> {
    let first = hosts.first().context("no hosts")?;
    let (stop, is_gone) = match product {
        Product::Blixard => (
            "for vm in $(blixard vm list -q); do blixard vm delete --no-wait $vm; done",
            "[ -z \"$(blixard vm list -q)\" ]",
        ),
        Product::Nomad => (nomad::STOP, nomad::IS_GONE),
    };
    first.shell(stop)?;
    await_services(hosts, product, POLL, Services::is_empty)?;
    first.await_success(is_gone)?;
    std::thread::sleep(Duration::from_secs(2));
    Ok(())
}

/// The seconds from a command until all services have a process. The command itself may return earlier or later.
fn timed_start(hosts: &[Host], product: Product) -> anyhow::Result<f64> {
    let first = hosts.first().context("no hosts")?;
    let command = match product {
        Product::Blixard => "blixard deploy /root/runners",
        Product::Nomad => nomad::START,
    };
    std::thread::scope(|scope| {
        let begun = Instant::now();
        let command = scope.spawn(|| first.shell(command));
        let started = await_services(hosts, product, START_POLL, is_complete);
        command.join().ok().context("the thread of the command panicked")??;
        Ok((started? - begun).as_secs_f64())
    })
}

fn start_both(hosts: &[Host]) -> anyhow::Result<()> {
    BOTH.into_iter().try_for_each(|product| timed_start(hosts, product).map(drop))?;
    std::thread::sleep(SETTLE);
    Ok(())
}

fn is_complete(services: &Services) -> bool {
    services.len() == SERVICES && services.values().all(|&processes| processes == 1)
}

/// Returns the time at which the product's services were first seen as wanted.
fn await_services(
    hosts: &[Host],
    product: Product,
    poll: Duration,
    is_wanted: fn(&Services) -> bool,
) -> anyhow::Result<Instant> {
    let begun = Instant::now();
    loop {
        let services = processes::services(hosts, product)?;
        if is_wanted(&services) {
            return Ok(Instant::now());
        }
        ensure!(begun.elapsed() < WAIT_LIMIT, "timed out; the services of {product:?} are {services:?}");
        std::thread::sleep(poll);
    }
}

fn idle_cpu(hosts: &[Host]) -> anyhow::Result<Vec<(f64, f64)>> {
    let used = || {
        anyhow::Ok((processes::cpu_ms(hosts, Product::Blixard)?, processes::cpu_ms(hosts, Product::Nomad)?))
    };
    let round = |_| {
        let (begun, before) = (Instant::now(), used()?);
        std::thread::sleep(IDLE);
        let (seconds, after) = (begun.elapsed().as_secs_f64(), used()?);
        Ok(((after.0 - before.0) / seconds, (after.1 - before.1) / seconds))
    };
    (0..ROUNDS).map(round).collect()
}

/// A host with services of both products. It is not Nomad's leader, whose successor allows all hosts five minutes.
fn victim(hosts: &[Host]) -> anyhow::Result<&Host> {
    let leader = nomad::leader(hosts)?;
    let mut loads = Vec::new();
    for host in hosts.iter().filter(|host| host.name() != leader.name()) {
        let count =
            |product| processes::services(std::slice::from_ref(host), product).map(|found| found.len());
        loads.push((count(Product::Blixard)?.min(count(Product::Nomad)?), host));
    }
    let busiest = loads.into_iter().filter(|&(count, _)| count > 0).max_by_key(|&(count, _)| count);
    Ok(busiest.context("no follower of Nomad has services of both products")?.1)
}

/// The seconds from a host's death until all services run on the other hosts.
fn failover(hosts: &[Host]) -> anyhow::Result<(f64, f64)> {
    let victim = victim(hosts)?;
    let others: Vec<_> = hosts.iter().filter(|host| host.name() != victim.name()).cloned().collect();
    let killed = Instant::now();
    victim.kill()?;
    let replaced =
        |product| await_services(&others, product, POLL, is_complete).map(|at| (at - killed).as_secs_f64());
    let (ours, peer) = std::thread::scope(|scope| {
        let peer = scope.spawn(|| replaced(Product::Nomad));
        (replaced(Product::Blixard), peer.join())
    });
    let pair = (ours?, peer.ok().context("the thread that waits for Nomad panicked")??);
    victim.boot()?;
    victim.await_success(&format!("[ $(blixard node list | grep -cw ready) = {} ]", hosts.len()))?;
    nomad::await_ready(hosts)?;
    // Neither product moves services to the host that has returned.
    BOTH.into_iter().try_for_each(|product| remove(hosts, product))?;
    start_both(hosts)?;
    Ok(pair)
}

/// The seconds during which a service of each product had two processes, in and after a partition of one host.
fn partition(test_cluster: &TestCluster) -> anyhow::Result<[f64; 2]> {
    let hosts = test_cluster.hosts();
    let victim = victim(hosts)?;
    let mut twice = [0.0; 2];
    let mut sample = || {
        let (begun, mut are_complete) = (Instant::now(), true);
        std::thread::sleep(POLL);
        let found =
            [processes::services(hosts, Product::Blixard)?, processes::services(hosts, Product::Nomad)?];
        for (seconds, services) in twice.iter_mut().zip(&found) {
            if services.values().any(|&processes| processes > 1) {
                *seconds += begun.elapsed().as_secs_f64();
            }
            are_complete &= is_complete(services);
        }
        anyhow::Ok(are_complete)
    };
    test_cluster.cut(victim)?;
    let begun = Instant::now();
    while begun.elapsed() < PARTITION {
        sample()?;
    }
    test_cluster.reconnect(victim)?;
    while !sample()? {
        ensure!(begun.elapsed() < PARTITION + WAIT_LIMIT, "the services did not settle after the partition");
    }
    Ok(twice)
}

fn form_cluster(servers: &[Host], binaries: &Binaries) -> anyhow::Result<()> {
    const API: &str = "[api]\nlisten = \"0.0.0.0:7443\"\n";
    let (first, others) = servers.split_first().context("no servers")?;
    init(first, binaries, Kind::AllRoles, API)?;
    others.iter().try_for_each(|host| join_with(host, binaries, first, Kind::AllRoles, API))?;
    servers.iter().try_for_each(|host| await_ready(first, host))
}
