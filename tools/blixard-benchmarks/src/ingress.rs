//! `ingress`: failed requests in maintenance and in a host's death, the proxy's CPU time, and a URL's outage in a failover.
//!
//! docs/dev/benchmarks.md describes the method.

use anyhow::ensure;
use blixard_e2e::Workspace;
use blixard_e2e::host::Host;
use blixard_e2e::ingress::{self, Client, Guest, Site, curl};
use blixard_e2e::step;

use super::outcome::{Better, Limit, NO_LIMIT, Ratio, alternate};
use super::{Bench, Outcome, testbed};

pub(crate) const BENCH: Bench = Bench {
    name: "ingress",
    measures: "failed requests in a rollout, a drain, a renewal, a restart and a host's death; CPU time per request \
               compared with a minimal HAProxy; a URL's outage compared with a published port's",
    run,
};

const CPU_ROUNDS: u32 = 7;
const FAILOVERS: u32 = 3;
const REQUESTS: u32 = 20_000;
const URL: &str = "https://wiki.example.test";

/// Prints the seconds until a URL answers again, once it has failed.
const OUTAGE: &str = r#"probe() { curl -fs -m 0.2 -o /dev/null "$@"; }
while probe "$@"; do last=$EPOCHREALTIME; sleep 0.05; done
until probe "$@" || [ $SECONDS -gt 100 ]; do sleep 0.05; done
awk "BEGIN { print $EPOCHREALTIME - $last }""#;

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    let binaries = testbed::binaries(workspace)?;
    let failovers = if testbed::is_smoke() { 1 } else { FAILOVERS };
    let test_cluster = testbed::start(workspace, 4)?;
    let site = Site::install(test_cluster.hosts(), &binaries)?;
    let [first, ..] = site.nodes;
    let mut outcome = Outcome::new(&testbed::title(BENCH.name), CPU_ROUNDS);

    let acme = site.start_authority(first.address())?;
    first.write(
        "/root/bench.pem",
        site.self_signed("*.bench.test", "ec -pkeyopt ec_paramgen_curve:P-256")?,
        0o600,
    )?;
    first.shell("blixard secret set admin/pem < /root/bench.pem")?;
    ingress::apply(
        first,
        &format!(
            r#"ingress = {{ acme = {{ {acme} }}; certificates."*.bench.test".secret = "admin/pem"; }};"#
        ),
    )?;
    step::step("CPU time", || cpu(site, CPU_ROUNDS, &mut outcome))?;
    step::step("maintenance, and the death of a replica's host", || requests(site, &mut outcome))?;
    step::step("failovers", || failover(site, failovers, &mut outcome))?;
    step::step("behind Caddy", || behind_caddy(workspace, site, &mut outcome))?;
    test_cluster.end()?;
    Ok(outcome)
}

/// The CPU time of a unit of the first host for each request to a URL, in µs.
fn micros(site: Site<'_>, unit: &str, url: &str) -> anyhow::Result<f64> {
    let [first, ..] = site.nodes;
    let used = || {
        anyhow::Ok(
            first.shell(&format!("systemctl show --value -p CPUUsageNSec {unit}"))?.trim().parse::<f64>()?,
        )
    };
    site.outside.await_success(&format!("{} -f {url}", curl(first.address())))?;
    let before = used()?;
    let load = format!("{} -f --http1.1 -Z --parallel-max 4 '{url}?[1-{REQUESTS}]'", curl(first.address()));
    let pages = site.outside.shell(&format!("{load} | grep -c '^page'"))?;
    ensure!(pages.trim() == REQUESTS.to_string(), "only {pages} requests succeeded");
    Ok((used()? - before) / 1e3 / f64::from(REQUESTS))
}

fn cpu(site: Site<'_>, rounds: u32, outcome: &mut Outcome) -> anyhow::Result<()> {
    let [first, ..] = site.nodes;
    let load = |port| Guest::new("load", port).on(&[first]);
    let ours = |name| micros(site, "blixard-ingress", &format!("https://{name}.bench.test/p499/a"));
    let one = r#"domains = [ "d499.bench.test" ];"#;
    // Every page of `load` has the status 200, so it also serves as a sign-in.
    let guarded = r#"domains = [ "guarded.bench.test" ]; auth = { vm = "load"; path = "/"; headers = [ "Content-Type" ]; };"#;
    ingress::deploy(first, &[&load(one), &Guest::new("guarded", guarded).on(&[first])])?;
    let pairs = alternate(rounds, || ours("guarded"), || ours("d499"))?;
    outcome.add_rounds("CPU per request with a sign-in", "µs", pairs, Ratio { must: 4.0, goal: 2.0 });

    let backend = first
        .shell("blixard vm delete --yes guarded >&2; dig +short -p 7453 @127.0.0.1 load.default.internal")?;
    let minimal = format!(
        "defaults\n mode http\n timeout connect 1s\n timeout client 1m\n timeout server 1m\n\
         listen all\n bind :8443 ssl crt /root/bench.pem\n server one {}:8000\n",
        backend.trim()
    );
    first.write("/root/minimal.cfg", minimal, 0o644)?;
    first.shell("systemd-run -q --collect --unit minimal haproxy -f /root/minimal.cfg")?;
    let paths = format!(r#"{one} paths = builtins.genList (n: "/p${{toString n}}") 500;"#);
    for (name, port, must, goal) in [
        ("domains: 1", one, 1.2, 1.05),
        ("domains: 500", r#"domains = builtins.genList (n: "d${toString n}.bench.test") 500;"#, 1.2, 1.05),
        ("paths: 500", &paths, 1.3, 1.1),
    ] {
        ingress::deploy(first, &[&load(port)])?;
        let pairs = alternate(
            rounds,
            || ours("d499"),
            || micros(site, "minimal", "https://d499.bench.test:8443/p499/a"),
        )?;
        outcome.add_rounds(&format!("CPU per request, {name}"), "µs", pairs, Ratio { must, goal });
    }
    first.shell("systemctl stop minimal; blixard vm delete --yes load").map(drop)
}

fn behind_caddy(workspace: &Workspace, site: Site<'_>, outcome: &mut Outcome) -> anyhow::Result<()> {
    let ([first, ..], url) = (site.nodes, "http://web.bench.test");
    let web = Guest::new("web", r#"domains = [ "web.bench.test" ];"#).with("replicas = 2;");
    ingress::deploy(first, &[&web])?;
    ingress::put_behind_caddy(workspace, first)?;
    let client = Client::start(site.outside, &format!("{} -d x", curl(first.address())), url)?;
    ingress::deploy(first, &[&Guest { version: "two".to_owned(), ..web }])?;
    count_failures(outcome, "in a rolling update behind Caddy", client, 0.0)
}

fn count_failures(outcome: &mut Outcome, what: &str, client: Client<'_>, must: f64) -> anyhow::Result<()> {
    let (all, failed) = client.stop()?;
    let name = format!("failed requests {what}, of {all}");
    let ours = u32::try_from(failed.len())?.into();
    outcome.add_aim(&Limit { metric: &name, unit: "", ours, must }, 0.0, Better::Lower);
    Ok(())
}

fn requests(site: Site<'_>, outcome: &mut Outcome) -> anyhow::Result<()> {
    let [first, second, third] = site.nodes;
    let web = Guest::new("web", r#"domains = [ "wiki.example.test" ];"#).with(
        r#"replicas = 2; update.minHealthyMs = 500; labels.app = "web"; placement.antiAffinity.app = "web";"#,
    );
    first.shell(&format!("blixard node cordon {}", first.name()))?;
    ingress::deploy(first, &[&web])?;
    first.shell(&format!("blixard node uncordon {}", first.name()))?;
    site.outside.await_success(&format!("{} -f {URL}", curl(first.address())))?;
    let client = Client::start(site.outside, &format!("{} -d x", curl(first.address())), URL)?;
    ingress::deploy(first, &[&Guest { version: "two".to_owned(), ..web }])?;
    first.shell(&format!(
        "blixard node drain {0}; blixard node uncordon {0}; blixard ingress renew wiki.example.test; sleep 2
         systemctl restart blixardd; sleep 3",
        second.name()
    ))?;
    count_failures(outcome, "in maintenance", client, 0.0)?;

    let client = Client::start(site.outside, &curl(first.address()), URL)?;
    third.kill()?;
    first.await_success(&format!("blixard node list | grep -w {} | grep -w lost", third.name()))?;
    first.await_success("blixard ingress list | grep 'wiki.* 2/2'")?;
    count_failures(outcome, "(GET) when a replica's host dies", client, NO_LIMIT)?;
    revive(first, third)?;
    first.shell("blixard vm delete --yes web").map(drop)
}

fn revive(caller: &Host, host: &Host) -> anyhow::Result<()> {
    host.boot()?;
    caller.await_success("[ $(blixard node list | grep -cw ready) = 3 ] && blixard network check").map(drop)
}

/// Both ways to the VM are watched during the same failover.
fn failover(site: Site<'_>, rounds: u32, outcome: &mut Outcome) -> anyhow::Result<()> {
    let ([first, second, third], outside) = (site.nodes, site.outside);
    let guest =
        Guest::new("solo", r#"domains = [ "solo.bench.test" ]; publish = 8080;"#).on(&[second, third]);
    ingress::deploy(first, &[&guest])?;
    outside.write("/root/outage.sh", OUTAGE, 0o644)?;
    let ways = [
        format!("-k --connect-to ::{}: https://solo.bench.test", first.address()),
        format!("{}:8080", first.address()),
    ];
    let mut seconds = [Vec::new(), Vec::new()];
    for _ in 0..rounds {
        let node = first.shell("blixard vm show solo | awk '$1 ~ /^Node/ { print $2 }'")?;
        let victim = if node.trim() == second.name() { second } else { third };
        for (at, way) in ways.iter().enumerate() {
            outside.await_success(&format!("curl -fsS -m 2 {way}"))?;
            outside.shell(&format!("rm -f /run/{at}; systemd-run -q -p StandardOutput=file:/run/{at} bash /root/outage.sh {way}; sleep 0.5"))?;
        }
        victim.kill()?;
        for (at, seconds) in seconds.iter_mut().enumerate() {
            seconds.push(outside.await_success(&format!("grep '^[0-9]' /run/{at}"))?.trim().parse()?);
        }
        revive(first, victim)?;
    }
    let [ours, peer] = seconds;
    let pairs = ours.into_iter().zip(peer).collect();
    outcome.add_rounds("outage of a URL in a failover", "s", pairs, Ratio { must: 1.2, goal: 1.0 });
    Ok(())
}
