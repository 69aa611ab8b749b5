//! Reads the host's routes and firewall, and tests the tunnel.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::Duration;

use blixard_core::network::map::{MapNode, NetworkMap};
use blixard_core::network::plan::{LINK_PREFIX, TUNNEL_LINK};
use blixard_core::network::table::PROBE_PORT;
use blixard_core::ports::host_network::{HostNetworkError, PeerProbe};
use blixard_model::NodeId;
use blixard_model::network::{AddressRange, GUEST_MTU};
use ipnet::Ipv4Net;
use serde_json::Value;
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout};

use crate::command::run;
use crate::routes::text;

/// The kernel sends at most one ICMP error per second to an address, after a short burst.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1100);
const PROBE_ATTEMPTS: u32 = 3;
/// The time between the probes of two hosts.
const PROBE_PAUSE: Duration = Duration::from_millis(100);
/// The last probe must end before the server stops waiting.
const PROBE_SPREAD_MAX: Duration = Duration::from_secs(4);
/// The UDP payload that fills a packet of a guest.
const FULL_PAYLOAD: usize = GUEST_MTU as usize - 28;

/// The host's own routes in one table, or in `all`. Routes wider than /8 are left out, because VPNs use them as default routes.
pub(crate) async fn routes(table: &str) -> Result<Vec<Ipv4Net>, HostNetworkError> {
    Ok(parse_routes(&run(&format!("ip -4 -json route show table {table}"), "").await?))
}

fn parse_routes(json: &str) -> Vec<Ipv4Net> {
    let routes: Vec<Value> = serde_json::from_str(json).unwrap_or_default();
    foreign_targets(&routes)
}

/// A route's gateway and source count as routes to single addresses, because the host cannot do without them.
pub(crate) fn foreign_targets(routes: &[Value]) -> Vec<Ipv4Net> {
    let is_foreign = |route: &&Value| {
        let link = text(route, "dev");
        link != TUNNEL_LINK && !link.starts_with(LINK_PREFIX)
    };
    let parse =
        |target: &str| target.parse().ok().or_else(|| target.parse::<Ipv4Addr>().ok().map(Ipv4Net::from));
    let foreign = routes.iter().filter(is_foreign);
    let targets = foreign.flat_map(|route| ["dst", "gateway", "prefsrc"].map(|key| text(route, key)));
    targets.filter_map(parse).filter(|net| net.prefix_len() >= 8).collect()
}

/// Only the main table counts. The routing rule for the range overrides other tables, which `network check` reports.
pub(crate) async fn check_range(range: AddressRange) -> Result<(), HostNetworkError> {
    check_overlap(range, &routes("main").await?)
}

/// A route that is wider than the range does no harm, because those of the cluster network are more specific.
pub(crate) fn check_overlap(range: AddressRange, routes: &[Ipv4Net]) -> Result<(), HostNetworkError> {
    let Some(route) = routes.iter().find(|route| range.net().contains(*route)) else { return Ok(()) };
    Err(HostNetworkError(format!(
        "the cluster's range {range} overlaps this host's route {route}: remove the route, or stop the VMs that have an \
         address and choose another range with `blixard cluster network enable --range CIDR`"
    )))
}

/// The problem of a host that does not forward its guests' packets.
pub(crate) async fn blocked_forwarding() -> HostNetworkError {
    HostNetworkError(explain_blocked(&run("nft -json list chains", "").await.unwrap_or_default()))
}

/// Names the likely cause, if the rules show one. An `accept` in Blixard's table cannot override another table.
fn explain_blocked(ruleset: &str) -> String {
    let ruleset: Value = serde_json::from_str(ruleset).unwrap_or_default();
    let objects = ruleset.get("nftables").and_then(Value::as_array).map_or_default(Vec::as_slice);
    let chains: Vec<_> = objects.iter().filter_map(|object| object.get("chain")).collect();
    let drops = |chain: &&Value| {
        text(chain, "hook") == "forward" && text(chain, "policy") == "drop" && text(chain, "family") != "ip6"
    };
    let suspects: Vec<_> = chains.iter().copied().filter(drops).collect();
    let name = |chain: &&Value| format!("chain {} in table {}", text(chain, "name"), text(chain, "table"));
    let names: Vec<_> = suspects.iter().map(name).collect();
    let culprit = if names.is_empty() {
        "the firewall".to_owned()
    } else {
        format!("the firewall's {}", names.join(" or "))
    };
    let has_docker = chains.iter().any(|chain| text(chain, "name") == "DOCKER-USER");
    let is_dockers = |chain: &&Value| has_docker && text(chain, "name") == "FORWARD";
    let mut fixes = Vec::new();
    if suspects.is_empty() || !suspects.iter().all(is_dockers) {
        fixes.push(format!("accept those from and to the interfaces {LINK_PREFIX}* and {TUNNEL_LINK} there"));
    }
    if suspects.iter().any(is_dockers) {
        fixes.push(format!(
            "after each start of Docker, run `for way in -i -o; do for link in {LINK_PREFIX}+ {TUNNEL_LINK}; do \
             iptables -I DOCKER-USER $way $link -j ACCEPT; done; done`"
        ));
    }
    format!(
        "{culprit} drops forwarded packets, so this host's VMs are cut off from each other, and probably from other machines: {}",
        fixes.join("; ")
    )
}

/// Every host probes at the same time. Each begins with the host after itself, and pauses between hosts, because a kernel
/// answers only 50 probes in a burst, and each may need a handshake.
pub(crate) async fn peers(map: &NetworkMap, local_node: NodeId) -> Vec<PeerProbe> {
    let others: Vec<_> = map.nodes.iter().filter(|(id, _)| **id != local_node).collect();
    // `wg` makes the kernel load WireGuard, which a single host does not need.
    let has_tunnel =
        !others.is_empty() && run(&format!("wg show {TUNNEL_LINK} listen-port"), "").await.is_ok();
    let before = others.iter().filter(|(id, _)| **id < local_node).count();
    let delays = probe_delays(others.len(), before);
    let probes: Vec<_> =
        others.into_iter().zip(delays).map(|((_, node), delay)| probe(node, has_tunnel, delay)).collect();
    futures_util::future::join_all(probes).await
}

/// When to probe each of `count` other hosts, of which `before` precede this one.
fn probe_delays(count: usize, before: usize) -> Vec<Duration> {
    let turns = u32::try_from(count).unwrap_or(u32::MAX);
    let pause = PROBE_PAUSE.min(PROBE_SPREAD_MAX / turns.max(1));
    let mut delays: Vec<_> = (0..turns).map(|turn| pause * turn).collect();
    delays.rotate_right(before);
    delays
}

async fn probe(node: &MapNode, has_tunnel: bool, delay: Duration) -> PeerProbe {
    tokio::time::sleep(delay).await;
    let name = &node.name;
    let outcome = match &node.tunnel {
        _ if !has_tunnel => Err("this host has no tunnel".to_owned()),
        None => {
            Err(format!("{name} has not announced a WireGuard key: is it running, with wireguard-tools?"))
        }
        Some(tunnel) => match echo(tunnel.address, 1).await {
            None => Err(format!(
                "no reply through the tunnel: is {name} up, and is its UDP port {} open?",
                tunnel.port
            )),
            Some(_) if echo(tunnel.address, FULL_PAYLOAD).await.is_none() => Err(format!(
                "small packets arrive, but those of {GUEST_MTU} bytes do not: the path needs an MTU of {}, or must \
                 pass fragments",
                GUEST_MTU + 80
            )),
            Some(time) => Ok(u64::try_from(time.as_micros()).unwrap_or(u64::MAX)),
        },
    };
    PeerProbe { node: name.clone(), outcome }
}

/// Times a datagram that the other host rejects. Unlike a ping, that needs no raw socket.
async fn echo(address: Ipv4Addr, size: usize) -> Option<Duration> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await.ok()?;
    socket.connect((address, PROBE_PORT)).await.ok()?;
    for _ in 0..PROBE_ATTEMPTS {
        let sent = Instant::now();
        socket.send(&vec![0; size]).await.ok()?;
        if let Ok(Err(error)) = timeout(PROBE_TIMEOUT, socket.recv(&mut [0])).await
            && error.kind() == ErrorKind::ConnectionRefused
        {
            return Some(sent.elapsed());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_exclude_defaults_and_own_links() {
        let json = r#"[{"dst":"default"},{"dst":"0.0.0.0/1"},{"dst":"10.0.0.0/8","dev":"eno1"},{"dst":"192.0.2.7"},
            {"dst":"10.213.0.0/16","dev":"blixard-wg"},{"dst":"10.213.0.2","dev":"bx0ad50002"}]"#;
        assert_eq!(format!("{:?}", parse_routes(json)), "[10.0.0.0/8, 192.0.2.7/32]");
    }

    #[test]
    fn blocked_forwarding_names_the_chain_and_the_fix_for_docker() {
        let docker = r#"{"nftables":[{"chain":{"table":"filter","name":"DOCKER-USER"}},
            {"chain":{"family":"ip","table":"filter","name":"FORWARD","hook":"forward","policy":"drop"}}]}"#;
        let problem = explain_blocked(docker);
        assert!(problem.contains("chain FORWARD in table filter"), "{problem}");
        assert!(problem.contains("-I DOCKER-USER"), "{problem}");
        assert!(explain_blocked("").starts_with("the firewall drops forwarded packets"));
    }

    #[test]
    fn second_firewall_beside_docker_is_named_too() {
        let both = r#"{"nftables":[{"chain":{"table":"filter","name":"DOCKER-USER"}},
            {"chain":{"family":"ip","table":"filter","name":"FORWARD","hook":"forward","policy":"drop"}},
            {"chain":{"family":"inet","table":"mine","name":"pass","hook":"forward","policy":"drop"}}]}"#;
        let problem = explain_blocked(both);
        assert!(problem.contains("or chain pass in table mine"), "{problem}");
        assert!(problem.contains("accept those"), "{problem}");
    }

    #[test]
    fn hosts_probe_each_other_in_turns() {
        assert_eq!(probe_delays(3, 1), [200, 0, 100].map(Duration::from_millis));
        assert!(probe_delays(500, 500).iter().all(|delay| *delay < PROBE_SPREAD_MAX));
        assert_eq!(probe_delays(0, 0), []);
    }

    #[test]
    fn wider_route_overlaps_only_with_an_address_in_the_range() {
        let overlaps =
            |route: &str| check_overlap(AddressRange::DEFAULT, &parse_routes(&format!("[{route}]"))).is_err();
        assert!(!overlaps(r#"{"dst":"10.0.0.0/8","gateway":"10.0.0.1"}"#));
        assert!(overlaps(r#"{"dst":"10.0.0.0/8","prefsrc":"10.213.4.4"}"#));
        assert!(overlaps(r#"{"dst":"default","gateway":"10.213.0.1"}"#));
        assert!(overlaps(r#"{"dst":"10.213.0.0/16"}"#));
    }
}
