//! Other programs' firewalls. Their rules name the real interfaces and ports, as people's rules do.

use anyhow::ensure;

use super::{Nodes, deploy, fetch};
use crate::expect_text;
use crate::host::Host;

/// The rule names the guests' links and has no policy, so only a packet shows what it does.
pub(super) fn dropping_firewall_is_a_problem(home: &Host) -> anyhow::Result<()> {
    home.shell(
        "nft 'table ip other { chain c { type filter hook forward priority 5; oifname bx* drop; }; }'",
    )?;
    home.await_success("{ blixard status || true; } | grep 'the firewall drops forwarded packets'")?;
    home.shell("nft insert rule ip other c oifname 'bx*' accept")?;
    home.await_success("blixard network check")?;
    home.shell(
        "nft 'table ip other { chain i { type filter hook input priority 5; ct state established accept; \
         iifname bx* drop; }; }'; nft insert rule ip other i udp dport 7441 drop",
    )?;
    home.await_success("{ blixard network check || true; } | grep 'accept TCP and UDP port 7453'")?;
    home.await_success("{ blixard status || true; } | grep 'open UDP port 7441'")?;
    home.shell("nft insert rule ip other i udp dport '{ 7441, 7453 }' accept")?;
    await_problem(home, "DNS queries over TCP")?;
    home.shell("nft insert rule ip other i tcp dport 7453 accept")?;
    home.await_success("blixard network check")?;
    home.shell("nft delete table ip other").map(drop)
}

/// Replaces the rules of the other program's chain for forwarding.
pub(super) fn load(host: &Host, rules: &str) -> anyhow::Result<()> {
    host.shell(&format!(
        "nft 'table ip other; delete table ip other; \
         table ip other {{ chain c {{ type filter hook forward priority 5; {rules}; }}; }}'"
    ))
    .map(drop)
}

pub(super) fn await_problem(host: &Host, text: &str) -> anyhow::Result<()> {
    host.await_success(&format!(
        "report=$(blixard network check || true); echo \"$report\"; grep -F '{text}' <<<\"$report\""
    ))
    .map(drop)
}

/// The guests still reach each other.
pub(super) fn blocked_interface_is_a_problem(nodes: Nodes<'_>) -> anyhow::Result<()> {
    let Nodes { home, server, .. } = nodes;
    let published = fetch(&format!("{}:8080", home.address()));
    home.shell(&format!("ip route replace default via {}", server.address()))?;
    load(
        home,
        "policy drop; ct state established,related accept; iifname bx* oifname bx* accept; \
         iifname blixard-wg accept; iifname bx* oifname host0 reject",
    )?;
    ensure!(server.shell(&published).is_err(), "the firewall let a client pass");
    await_problem(
        home,
        "forward requests from host0 to published ports (5300/udp, 5301/udp, 8080/tcp), connections from VMs to host0 \
         (123/udp, 443/tcp), and packets from VMs to blixard-wg: accept",
    )?;
    home.await_success("{ blixard doctor || true; } | grep 'failed  *network .*host0'")?;
    expect_text(&deploy(nodes)?, &format!("warning: {} has a network problem: the firewall", home.name()))?;
    // A firewall that admits only the real ports needs no exception for the probes.
    home.shell(
        "nft insert rule ip other c iifname 'bx*' oifname '{ host0, blixard-wg }' accept; \
         nft insert rule ip other c iifname host0 tcp dport 80 accept; \
         nft insert rule ip other c iifname host0 udp dport '{ 5300, 5301 }' accept",
    )?;
    server.shell(&published)?;
    home.await_success("blixard network check")?;

    links_have_set_addresses(home)?;
    narrow_rules_are_problems(home)?;
    one_address_is_enough(nodes)?;
    router_gets_probes_only_after_a_miss(nodes)?;
    labelled_address_is_probed(home)?;
    diverted_guests_name_their_interface(home)?;
    restricted_port_is_no_problem(home)?;
    home.shell("nft delete table ip other; ip route delete default").map(drop)
}

/// udev replaces a link's random MAC address. Until ARP notices that, the probes are lost as if a firewall dropped them.
fn links_have_set_addresses(home: &Host) -> anyhow::Result<()> {
    const NET_ADDR_SET: &str = "3";
    let kinds = home.shell("cat /sys/class/net/bx-probe[0-3]/addr_assign_type")?;
    ensure!(kinds.lines().eq([NET_ADDR_SET; 4]), "a probe's link has a random address: {kinds}");
    Ok(())
}

fn narrow_rules_are_problems(home: &Host) -> anyhow::Result<()> {
    for (rules, dropped) in [
        ("iifname host0 tcp dport 80 drop", "requests from host0 to published ports (8080/tcp)"),
        ("iifname host0 oifname blixard-wg drop", "requests from host0 to published ports (5301/udp)"),
        ("oifname host0 meta l4proto tcp drop", "connections from VMs to host0 (443/tcp)"),
        ("iifname blixard-wg meta l4proto tcp drop", "TCP from blixard-wg to VMs"),
        ("iifname bx* oifname bx* meta l4proto tcp drop", "TCP between VMs"),
        (
            "policy drop; iifname bx* accept; iifname blixard-wg accept; ct status dnat accept",
            "replies from host0 to VMs",
        ),
        ("iifname blixard-wg oifname host0 drop", "replies from published ports to host0"),
        ("iifname bx* ct direction reply drop", "replies from published ports to host0"),
    ] {
        load(home, rules)?;
        await_problem(home, &format!("the firewall does not forward {dropped}: accept"))?;
        load(home, "accept")?;
        home.await_success("blixard network check")?;
    }
    home.shell(
        "nft 'table ip other { chain p { type filter hook postrouting priority 10; tcp dport 443 drop; }; }'",
    )?;
    await_problem(home, "connections from VMs to host0 (443/tcp)")
}

fn one_address_is_enough(Nodes { home, server, .. }: Nodes<'_>) -> anyhow::Result<()> {
    let only_router = format!("iifname host0 ip saddr != {}", server.address());
    for rule in ["iifname host0 ip saddr 10.0.0.0/8", &only_router, "oifname host0 ip daddr 192.0.0.0/24"] {
        load(home, &format!("{rule} drop"))?;
        home.await_success("blixard network check")?;
    }
    Ok(())
}

/// Otherwise the probes would use up the router's share of a rate limit.
fn router_gets_probes_only_after_a_miss(Nodes { home, server, .. }: Nodes<'_>) -> anyhow::Result<()> {
    let count = |source: &str| format!("iifname host0 ip saddr {source} ip ttl < 4 counter");
    load(home, &format!("{}; {}", count("192.0.0.8"), count(server.address())))?;
    home.shell("blixard network check")?;
    let counters = home.shell("nft list table ip other | grep -o 'packets [0-9]*'")?;
    let is_zero: Vec<_> = counters.lines().map(|line| line == "packets 0").collect();
    ensure!(is_zero == [false, true], "{counters}");
    Ok(())
}

/// The kernel lists such an address under its label, and not under its interface.
fn labelled_address_is_probed(home: &Host) -> anyhow::Result<()> {
    home.shell(
        "ip link add up0 up type veth peer name up1; ip link set up1 up; \
         ip address add 198.51.100.2/24 dev up0 label up0:a; ip route prepend default via 198.51.100.1",
    )?;
    load(home, "iifname up0 tcp dport 80 drop")?;
    await_problem(home, "requests from up0 to published ports (8080/tcp)")?;
    home.shell("ip link delete up0").map(drop)
}

fn diverted_guests_name_their_interface(home: &Host) -> anyhow::Result<()> {
    home.shell(
        "ip link add exit0 up type veth peer name exit1; ip link set exit1 up; \
         ip route add default dev exit0 table 53; ip rule add priority 6000 from 10.213.0.0/16 lookup 53",
    )?;
    load(home, "oifname exit0 ct state new drop")?;
    await_problem(home, "does not forward connections from VMs to exit0 (123/udp, 443/tcp): accept")?;
    load(home, "accept")?;
    let fix = "ip rule add from 10.213.0.0/16 lookup main priority 100";
    await_problem(home, &format!("to exit0, so clients beyond the router of host0 get none: run `{fix}`"))?;
    home.shell(fix)?;
    home.await_success("blixard network check")?;
    home.shell(
        "ip rule delete from 10.213.0.0/16 priority 100; ip rule delete priority 6000; ip link delete exit0",
    )
    .map(drop)
}

fn restricted_port_is_no_problem(home: &Host) -> anyhow::Result<()> {
    load(home, "iifname host0 tcp dport 80 drop; iifname host0 udp dport 5300 drop")?;
    await_problem(home, "(5300/udp, 8080/tcp)")?;
    home.shell("printf '[network]\\nrestricted_ports = [5300]\\n' >> /etc/blixard/blixardd.toml; systemctl restart blixardd")?;
    await_problem(home, "published ports (8080/tcp): accept")
}
