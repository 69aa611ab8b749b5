//! Reads the host's routes, listening ports and firewall, and tests the tunnel.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::Duration;

use blixard_core::network::attach::LINK_PREFIX;
use blixard_core::network::map::{MapNode, NetworkMap};
use blixard_core::network::plan::TUNNEL_LINK;
use blixard_core::network::rules::PROBE_PORT;
use blixard_core::ports::host_network::{HostNetworkError, PeerProbe};
use blixard_types::NodeId;
use blixard_types::network::{AddressRange, GUEST_MTU};
use blixard_types::spec::Protocol;
use ipnet::Ipv4Net;
use serde_json::Value;
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout};

use crate::command::run;

/// The kernel sends at most one ICMP error per second to an address, after a short burst.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1100);
const PROBE_ATTEMPTS: u32 = 3;
/// The UDP payload that fills a packet of a guest.
const FULL_PAYLOAD: usize = GUEST_MTU as usize - 28;

/// The host's own routes. Routes wider than /8 are left out, because VPNs use them as default routes.
pub(crate) async fn routes() -> Result<Vec<Ipv4Net>, HostNetworkError> {
    Ok(parse_routes(&run("ip -4 -json route show", "").await?))
}

fn parse_routes(json: &str) -> Vec<Ipv4Net> {
    let route = |route: &Value| {
        let link = route.get("dev").and_then(Value::as_str).unwrap_or_default();
        let target =
            route.get("dst")?.as_str().filter(|_| link != TUNNEL_LINK && !link.starts_with(LINK_PREFIX))?;
        target.parse().ok().or_else(|| target.parse::<Ipv4Addr>().ok().map(Ipv4Net::from))
    };
    let all: Vec<Value> = serde_json::from_str(json).unwrap_or_default();
    all.iter().filter_map(route).filter(|net| net.prefix_len() >= 8).collect()
}

pub(crate) async fn check_range(range: AddressRange) -> Result<(), HostNetworkError> {
    match routes().await?.into_iter().find(|route| range.overlaps(*route)) {
        Some(route) => Err(HostNetworkError(format!(
            "the cluster's range {range} overlaps this host's route {route}: stop the VMs that have an address, and \
             choose another range with `blixard cluster network enable --range CIDR`"
        ))),
        None => Ok(()),
    }
}

/// The published ports on which a program of this host listens.
pub(crate) async fn listening(map: &NetworkMap) -> BTreeSet<(Protocol, u16)> {
    let published = map.vms.values().flat_map(|vm| &vm.published);
    let published: BTreeSet<_> = published.map(|port| (port.protocol, port.publish)).collect();
    let mut found = BTreeSet::new();
    // The states are those of a listening TCP socket and an unconnected UDP socket.
    for (protocol, state) in [(Protocol::Tcp, "0A"), (Protocol::Udp, "07")] {
        if published.iter().any(|(wanted, _)| *wanted == protocol) {
            for family in ["", "6"] {
                let table = tokio::fs::read_to_string(format!("/proc/net/{protocol}{family}")).await;
                found.extend(ports_in(&table.unwrap_or_default(), state).map(|port| (protocol, port)));
            }
        }
    }
    &found & &published
}

fn ports_in<'a>(table: &'a str, state: &'a str) -> impl Iterator<Item = u16> + 'a {
    table.lines().filter_map(move |line| {
        let mut fields = line.split_whitespace();
        let (_, port) = fields.nth(1)?.rsplit_once(':')?;
        u16::from_str_radix(port, 16).ok().filter(|_| fields.nth(1) == Some(state))
    })
}

pub(crate) async fn problems(map: &NetworkMap) -> Vec<String> {
    let taken = listening(map).await.into_iter().map(|(protocol, port)| {
        format!("port {port}/{protocol} is not published here, because a program of this host listens on it")
    });
    taken.chain(dropping_chains(&run("nft -json list ruleset", "").await.unwrap_or_default())).collect()
}

/// Other tables that drop forwarded packets by default, and never mention the guests' links. An `accept` in Blixard's
/// table cannot override them.
fn dropping_chains(ruleset: &str) -> Vec<String> {
    let ruleset: Value = serde_json::from_str(ruleset).unwrap_or_default();
    let objects = ruleset.get("nftables").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    let text =
        |object: &Value, key: &str| object.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
    let mentions_guests = |table: &str| {
        let rules = objects.iter().filter_map(|object| object.get("rule"));
        rules
            .filter(|rule| text(rule, "table") == table)
            .any(|rule| rule.to_string().contains(&format!("\"{LINK_PREFIX}")))
    };
    let chains = objects.iter().filter_map(|object| object.get("chain"));
    chains
        .filter(|chain| text(chain, "hook") == "forward" && text(chain, "policy") == "drop")
        .filter(|chain| text(chain, "family") != "ip6" && !mentions_guests(&text(chain, "table")))
        .map(|chain| {
            format!(
                "the firewall's chain {} in table {} drops forwarded packets: accept those from and to the interfaces \
                 {LINK_PREFIX}* and {TUNNEL_LINK} there",
                text(chain, "name"),
                text(chain, "table"),
            )
        })
        .collect()
}

pub(crate) async fn peers(map: &NetworkMap, own: NodeId) -> Vec<PeerProbe> {
    let has_tunnel = run(&format!("wg show {TUNNEL_LINK} listen-port"), "").await.is_ok();
    let others: Vec<_> = map.nodes.iter().filter(|(id, _)| **id != own).map(|(_, node)| node).collect();
    let probes: Vec<_> = others.into_iter().map(|node| probe(node, has_tunnel)).collect();
    futures_util::future::join_all(probes).await
}

async fn probe(node: &MapNode, has_tunnel: bool) -> PeerProbe {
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
    fn only_listening_sockets_take_a_port() {
        let table = "sl local_address rem_address st\n0: 00000000:1F90 00000000:0000 0A\n1: 0100007F:0050 0100007F:9C40 01";
        assert_eq!(ports_in(table, "0A").collect::<Vec<_>>(), [8080]);
    }
}
