//! The cluster network on hosts that have other software: listeners, firewalls, VPNs and failing name servers.
//!
//! No guest boots. Scripts on the taps serve the ports, and the host's own tools run in the namespace of the VM `shell`.

mod dns;
mod firewall;
mod ports;
mod taps;
pub(super) mod traffic;

use anyhow::ensure;

use self::traffic::{Pings, address_of, on_node};
use super::Context;
use super::cluster::{Kind, await_ready, start_cluster};
use crate::host::Host;
use crate::runners::{self, Runner};
use crate::tap_guest;

/// Runs a command with the address of the VM `shell`, behind its link to the host.
const IN_GUEST: &str = "ip netns exec blixard-default.shell";

/// `home` runs `shell` and at first `web`, `other` runs `steady`, and `server` has no host role.
#[derive(Clone, Copy)]
struct Nodes<'a> {
    home: &'a Host,
    other: &'a Host,
    server: &'a Host,
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let [home, other, server] = &start_cluster(context, [Kind::AllRoles, Kind::Host, Kind::Witness])?;
    let nodes = Nodes { home, other, server };
    await_ready(home, other)?;
    for host in [home, other] {
        tap_guest::install(host)?;
    }
    deploy(nodes)?;
    home.await_success("blixard network check")?;
    let shell = address_of(home, "shell")?;
    home.shell(&format!(
        "{IN_GUEST} sh -euc 'nft flush ruleset; ip address add {shell}/32 dev outer; \
         ip route add default via 10.213.0.1 dev outer onlink'"
    ))?;

    ports::listener_takes_only_its_address(nodes)?;
    guest_reaches_no_node(nodes)?;
    flush_keeps_connections_and_isolation(home)?;
    firewall::dropping_firewall_is_a_problem(home)?;
    firewall::blocked_interface_is_a_problem(nodes)?;
    damage_is_repaired(nodes)?;
    dns::guest_resolves_what_its_host_does(home)?;
    let pings = Pings::start(home, &address_of(home, "steady")?, 0.01)?;
    ports::udp_flow_follows_a_move(nodes)?;
    pings.stop_without_loss()?;
    ports::udp_flow_leaves_an_unhealthy_replica(nodes)?;

    home.shell("blixard vm delete --yes shell web steady pair")?;
    home.await_success("! ip rule | grep 10.213")?;
    taps::filtered_bridge_is_a_problem(home)?;
    taps::blocked_way_out_is_a_problem(home)
}

/// Returns the output of `deploy`.
fn deploy(Nodes { home, other, .. }: Nodes<'_>) -> anyhow::Result<String> {
    let udp = |port| format!(r#"ports.echo = {{ port = {port}; publish = {port}; protocol = "udp"; }};"#);
    let checked = r#"health = { activeForMs = 0; checks = [ { kind = "http"; port = 80; path = "/"; } ]; };"#;
    let specs = [
        on_node("constraints", home) + r#"network.egress = "all";"#,
        format!(
            "{} {checked} {} ports.http = {{ port = 80; publish = 8080; }};",
            on_node("preferences", home),
            udp(5300)
        ),
        format!("{} {checked}", on_node("constraints", other)),
        format!("{} {checked} {} replicas = 2;", on_node("constraints", other), udp(5301)),
    ];
    let script = &format!("exec perl {} one", tap_guest::SERVER);
    let [shell, web, steady, pair] = &specs;
    let serving = |name, spec| Runner { name, build: "", script, spec };
    let vms = [
        Runner::sleeper("shell").with_spec(shell),
        serving("web", web),
        serving("steady", steady),
        serving("pair", pair),
    ];
    home.shell(&format!("blixard deploy {} 2>&1", runners::write(home, &vms)?))
}

fn fetch(target: &str) -> String {
    format!("curl -sS --max-time 2 {target} | grep page")
}

fn guest_reaches_no_node(Nodes { home, other, server }: Nodes<'_>) -> anyhow::Result<()> {
    for (host, second) in [(home, "10.77.0.101"), (other, "10.77.0.102"), (server, "10.77.0.103")] {
        host.shell(&format!(
            "mkdir /run/mock; echo page of host > /run/mock/index.html; \
             systemd-run --quiet busybox httpd -f -p 8000 -h /run/mock; ip address add {second}/24 dev host0"
        ))?;
        for address in [host.address(), second] {
            home.await_success(&fetch(&format!("{address}:8000")))?;
            home.await_success(&format!("! {IN_GUEST} {}", fetch(&format!("{address}:8000"))))?;
        }
    }
    home.shell(&format!("{IN_GUEST} {}", fetch("10.77.0.102:8080")))?;

    // A container whose port the host publishes with destination NAT, as Docker does.
    super::cluster_network::lan::add_lan(home)?;
    home.shell(
        "ip address add 10.82.0.2/24 dev lan0; ip -n lan route add default via 10.82.0.2; \
         systemd-run --quiet ip netns exec lan busybox httpd -f -p 80 -h /run/mock; \
         nft 'table ip docker { chain ports { type nat hook prerouting priority -100; \
         fib daddr type local tcp dport 9000 dnat to 10.82.0.1:80; }; }'",
    )?;
    let published = fetch(&format!("{}:9000", home.address()));
    server.await_success(&published)?;
    home.shell(&format!("{IN_GUEST} {}", fetch("10.82.0.1")))?;
    ensure!(
        home.shell(&format!("{IN_GUEST} {published}")).is_err(),
        "the guest reached the container's port"
    );
    Ok(())
}

/// The daemon is suspended, so that it cannot repair the rules first.
fn flush_keeps_connections_and_isolation(home: &Host) -> anyhow::Result<()> {
    let signal = "systemctl kill --kill-whom=main blixardd --signal";
    home.await_success(&fetch(&format!("{}:8080", home.address())))?;
    home.shell(&format!(
        "exec 3<>/dev/tcp/{}/8080; trap '{signal} CONT' EXIT; {signal} STOP; nft flush ruleset; \
         echo 'GET / HTTP/1.0' >&3; timeout 5 grep page <&3; \
         if {IN_GUEST} curl -sS --max-time 0.5 10.213.0.1:8000; then exit 1; fi",
        home.address()
    ))?;
    home.await_success("nft list table ip blixard").map(drop)
}

fn damage_is_repaired(Nodes { home, .. }: Nodes<'_>) -> anyhow::Result<()> {
    let (web, steady) = (address_of(home, "web")?, address_of(home, "steady")?);
    let link = format!("$(ip -json route get {web} | grep -o 'bx[0-9a-f]*')");
    let vpn = |priority| format!("ip rule add priority {priority} lookup 52");
    home.shell("ip link add vpn0 up type veth peer name vpn1; ip link set vpn1 up")?;
    home.shell("ip route add default dev vpn0 table 52; ip route add throw 10.77.0.0/24 table 52")?;
    let works = [
        fetch("localhost:8080"),
        format!("{IN_GUEST} {}", fetch(&steady)),
        format!("{IN_GUEST} dig +short +tries=1 +timeout=2 @10.213.0.1 web | grep {web}"),
        format!("! {IN_GUEST} {}", fetch("10.213.0.1:8000")),
        "ip link show blixard-wg | grep 'mtu 1420'".to_owned(),
    ];
    for damage in [
        "nft flush table ip blixard",
        "nft flush ruleset",
        "nft flush set ip blixard from_default",
        "nft insert rule ip blixard guest_to_host accept; nft flush chain ip blixard published",
        "ip link set blixard-wg down; ip link set blixard-wg up",
        "ip link set blixard-wg down",
        "ip link set blixard-wg mtu 1300",
        "systemctl restart blixard-wireguard",
        "wg set blixard-wg peer $(wg show blixard-wg peers) remove",
        &format!("link={link}; ip link set $link down; ip link set $link up"),
        &format!("sysctl -w net.ipv4.conf.default.forwarding=0 net.ipv4.conf.{link}.forwarding=0"),
        &vpn(5270),
        &vpn(100),
        "ip rule delete protocol 213",
    ] {
        home.shell(damage)?;
        home.await_success(&format!("# after `{damage}`\n{}", works.join("; ")))?;
    }
    home.await_success("blixard network check")?;
    home.shell("ip route add 10.99.0.0/16 dev vpn0 table 52")?;
    home.run(&["blixard", "cluster", "network", "enable", "--range", "10.99.0.0/24"])?
        .refused_with("overlaps the route 10.99.0.0/16")
}
