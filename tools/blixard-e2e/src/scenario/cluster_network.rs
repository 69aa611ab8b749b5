//! The cluster network, with real guests on three hosts in different subnets.
//!
//! The bridge's namespace routes between the subnets. Every server that a guest calls is a mock on a test host.

pub(super) mod lan;
mod services;

use anyhow::ensure;

use super::Context;
use super::cluster::{Kind, LIMIT, await_ready_count, bootstrap_config, config, text, token};
use super::guest::Guest;
use crate::fixture::{self, Fixture};
use crate::host::{Binaries, Host};
use crate::test_cluster::TestCluster;
use crate::wait::{self, Seen};

const WEB: &str = "shop/web";
const DB: &str = "shop/db";
const PROBE: &str = "ops/probe";

/// A guest, whose commands are posted to it from `via`.
struct Shell<'a> {
    via: &'a Host,
    address: String,
}

impl<'a> Shell<'a> {
    fn of(via: &'a Host, name: &'static str) -> anyhow::Result<Self> {
        let shown = Guest { host: via, name }.await_status("healthy")?;
        Ok(Self { via, address: text(&shown, "address").to_owned() })
    }

    /// The command's output, followed by `status N`.
    fn run(&self, command: &str) -> anyhow::Result<String> {
        let url = format!("http://{}/cgi-bin/run", self.address);
        self.via.run_ok(&["curl", "-sS", "--max-time", "30", "--data-binary", command, &url])
    }

    fn fetches(&self, target: &str) -> anyhow::Result<bool> {
        Ok(self.run(&format!("timeout 3 wget -qO- http://{target}/"))?.contains("page of"))
    }
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let test_cluster = context.test_cluster(3)?;
    let [n1, n2, n3] = test_cluster.hosts() else { anyhow::bail!("expected three hosts") };
    install(test_cluster, &binaries)?;
    let refusal =
        n1.run(&["blixard", "cluster", "network", "enable", "--range", "10.81.0.0/16"])?.refused()?;
    ensure!(refusal.contains("10.81.") && refusal.contains("--range"), "{refusal}");
    fixture::deploy(n1, Fixture::Network)?;
    n1.await_success("blixard network check")?;
    let (web, db, probe) = (Shell::of(n1, WEB)?, Shell::of(n1, DB)?, Shell::of(n1, PROBE)?);
    ensure!(n1.run_ok(&["blixard", "vm", "list"])?.contains(&db.address), "`vm list` lacks the address");

    for host in [n1, n2, n3] {
        host.await_success("curl -sS --max-time 2 localhost:8080 | grep 'page of web'")?;
    }
    n3.shell("curl -sS --max-time 5 10.81.2.2:8080 | grep 'page of web'")?;
    ensure!(web.fetches("db")? && db.fetches("web.shop.internal")?, "guests do not find each other");
    ensure!(probe.fetches("db.shop.internal")?, "`allowFrom` has no effect");
    ensure!(!probe.fetches(&web.address)? && !db.fetches(&probe.address)?, "a tenant reached another");
    forged_source_is_dropped(n3, &probe, &db, &web.address)?;
    guest_reaches_outside_but_no_host(test_cluster, &web)?;
    underlay_has_no_plaintext(n3, &web)?;
    services::check_names_each_cause(n1, n3)?;
    // Not the host that is killed below: a clean stop extends its lease, which would delay the failover.
    traffic_survives_daemon_restarts([n2, n1], &web)?;
    traffic_needs_no_quorum(n2, n1, &web)?;

    // The restarts paused failover. A host that dies before its lease has a deadline again is not declared lost.
    super::failover::status::await_armed(n1)?;
    n3.kill()?;
    n1.await_success(&format!("blixard vm list | grep -w db | grep -w healthy | grep -vw {}", n3.name()))?;
    ensure!(Shell::of(n1, DB)?.address == db.address, "the failover changed the address");
    wait::until("db by its name", LIMIT, || Ok(seen(web.fetches("db")?, "no page")))?;

    web.run("rm /www/healthz")?;
    n2.await_success("! curl -sS --max-time 2 localhost:8080")?;
    wait::until("web to leave DNS", LIMIT, || Ok(seen(!db.fetches("web")?, "its page")))?;
    ensure!(db.fetches(&web.address)?, "an unhealthy VM is not reachable by its address");
    services::udp_flow_reaches_recovered_vm(n2, &web)?;

    n1.run_ok(&["blixard", "vm", "delete", "--yes", WEB, DB, PROBE])?;
    for host in [n1, n2] {
        let all = "ip link; ip netns; ip route; nft list tables | grep -v forwarding; systemctl list-units --plain 'blixard-[dg]*' | grep -v drain";
        host.await_success(&format!(r"! ({all}) | grep -E 'bx0a|blixard|10\.213\.'"))?;
    }
    Ok(())
}

/// Puts host `N` into the subnet `10.81.N.0/24`. The third is not a server.
fn install(test_cluster: &TestCluster, binaries: &Binaries) -> anyhow::Result<()> {
    let settings = "echo 1 > ip_forward; echo 0 | tee conf/*/send_redirects";
    test_cluster.on_the_bridge(&["sh", "-c", &format!("cd /proc/sys/net/ipv4; {settings}")])?;
    // A bridge borrows a port's MAC address, so killing a host could otherwise change the router's.
    test_cluster.on_the_bridge(&["ip", "link", "set", "br0", "address", "02:00:00:00:81:01"])?;
    let first = test_cluster.host(0)?;
    for (number, host) in (1..).zip(test_cluster.hosts()) {
        let router = format!("10.81.{number}.1");
        let address = format!("10.81.{number}.2");
        test_cluster.on_the_bridge(&["ip", "address", "add", &format!("{router}/24"), "dev", "br0"])?;
        host.shell(&format!(
            "ip address add {address}/24 dev host0; ip route replace default via {router} src {address}"
        ))?;
        let text = match number {
            1 => bootstrap_config(host, Kind::AllRoles),
            2 => config(host, Kind::Runs),
            _ => config(host, Kind::Host),
        };
        if number > 1 {
            let roles: &[&str] = if number == 3 { &["--role", "host"] } else { &[] };
            host.write("/etc/blixard/join", token(first, roles)?, 0o600)?;
        }
        host.install_blixard_with(binaries, &text.replace(host.address(), &address))?;
        if number == 1 {
            host.run_ok(&["blixard", "cluster", "init"])?;
        }
    }
    await_ready_count(first, 3)
}

/// `probe` may reach `db`, but not under the address of `web`.
fn forged_source_is_dropped(
    host: &Host,
    probe: &Shell<'_>,
    db: &Shell<'_>,
    forged: &str,
) -> anyhow::Result<()> {
    let filter = "-Q out -i any icmp[0] == 8";
    let ping = |source: &str| format!("ping -c 2 -W 1 -I {source} {}", db.address);
    let (on, off) =
        (format!("ip address add {forged}/32 dev eth0"), format!("ip address del {forged}/32 dev eth0"));
    let captured =
        capture(host, filter, || probe.run(&[ping(&probe.address), on, ping(forged), off].join("; ")))?;
    ensure!(
        captured.contains(&format!("{} >", probe.address)),
        "the capture missed the honest ping: {captured}"
    );
    ensure!(!captured.contains(&format!("{forged} >")), "a forged packet arrived: {captured}");
    Ok(())
}

fn guest_reaches_outside_but_no_host(test_cluster: &TestCluster, web: &Shell<'_>) -> anyhow::Result<()> {
    let local = test_cluster.host(0)?;
    let other = test_cluster.host(1)?;
    for host in [local, other] {
        host.shell("mkdir /run/mock; echo page of host > /run/mock/index.html")?;
        host.shell("systemd-run --quiet busybox httpd -f -p 8000 -h /run/mock")?;
        host.await_success("curl -sS localhost:8000")?;
    }
    other.shell(
        "ip netns add outside; ip link add link host0 name wire netns outside type macvlan; \
         ip -n outside address add 10.77.0.200/24 dev wire; ip -n outside link set wire up; \
         systemd-run --quiet ip netns exec outside busybox httpd -f -p 8000 -h /run/mock",
    )?;
    local.await_success("curl -sS --max-time 2 10.77.0.200:8000")?;
    ensure!(web.fetches("10.77.0.200:8000")?, "the guest has no outbound access");
    other.shell("ip address add 169.254.77.2/24 dev host0")?;
    local.shell("ip address add 169.254.77.1/24 dev host0")?;
    for address in ["10.213.0.1", "10.81.1.2", "10.81.2.2", "169.254.77.2"] {
        let target = format!("{address}:8000");
        local.run_ok(&["curl", "-sS", "--max-time", "5", &target])?;
        ensure!(!web.fetches(&target)?, "the guest reached {target}");
    }
    Ok(())
}

fn underlay_has_no_plaintext(host: &Host, web: &Shell<'_>) -> anyhow::Result<()> {
    let fetch = || web.run("wget -qO- http://db/");
    ensure!(capture(host, "-i blixard-wg", fetch)?.contains("page of db"), "the capture shows no payload");
    let underlay = capture(host, "-i host0", fetch)?;
    ensure!(underlay.contains(".7441") && !underlay.contains("page of"), "{underlay}");
    Ok(())
}

/// Returns the packets, with their payload, that `host` sees during `work`.
fn capture(
    host: &Host,
    arguments: &str,
    work: impl FnOnce() -> anyhow::Result<String>,
) -> anyhow::Result<String> {
    let tcpdump = format!("exec tcpdump -Z root -nlA --immediate-mode {arguments} > /run/capture 2>&1");
    host.run_ok(&["rm", "-f", "/run/capture"])?;
    host.run_ok(&["systemd-run", "--quiet", "--collect", "--unit=capture", "sh", "-fc", &tcpdump])?;
    host.await_success("grep -q 'listening on' /run/capture")?;
    work()?;
    host.shell("systemctl stop capture; cat /run/capture")
}

fn traffic_survives_daemon_restarts(hosts: [&Host; 2], web: &Shell<'_>) -> anyhow::Result<()> {
    let requests = "while [ ! -e /done ]; do timeout 5 wget -qO- http://db/ || echo failed; sleep 0.2; done";
    web.run(&format!("({requests}) > /requests 2>&1 < /dev/null &"))?;
    for host in hosts {
        host.run_ok(&["systemctl", "restart", "blixardd"])?;
        host.await_success("blixard network check")?;
    }
    let log = web.run("touch /done; cat /requests")?;
    ensure!(log.matches("page of db").count() > 1 && !log.contains("failed"), "{log}");
    Ok(())
}

/// Stops the first server. With two servers, no quorum exists without it.
fn traffic_needs_no_quorum(other: &Host, stopped: &Host, web: &Shell<'_>) -> anyhow::Result<()> {
    stopped.run_ok(&["systemctl", "stop", "blixardd"])?;
    ensure!(web.fetches("db")?, "a guest lost its peer without a quorum");
    other.shell("curl -sS --max-time 5 localhost:8080 | grep 'page of web'")?;
    other.shell("! timeout 1 blixard vm list")?;
    stopped.run_ok(&["systemctl", "start", "blixardd"])?;
    other.await_success("blixard network check").map(drop)
}

fn seen(is_done: bool, instead: &str) -> Seen<()> {
    if is_done { Seen::Done(()) } else { Seen::Instead(instead.to_owned()) }
}
