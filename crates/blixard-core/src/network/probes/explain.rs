//! Turns the probes that a firewall drops into problems with their fixes.

use std::collections::BTreeSet;

use blixard_model::definition::Protocol;
use blixard_model::network::{AddressRange, DNS_PORT};

use super::{DUMMY_ADDRESS, Origin, Probe, Traffic};
use crate::network::plan::{LINK_PREFIX, TUNNEL_LINK};
use crate::network::table::list;

const PORTS_SHOWN: usize = 5;
/// The hint must fit into a host's report. Once these are accepted, the problem names the next ones.
const INTERFACES_SHOWN: usize = 8;
const ON_PURPOSE: &str =
    "; if you limit a port on purpose, list it in the setting `network.restricted_ports`";

/// The interfaces to other machines. They differ if a VPN's rules divert the guests' packets.
#[derive(Debug, Clone, Copy)]
pub struct UplinkNames<'a> {
    pub inward: &'a str,
    pub outward: &'a str,
}

/// One problem for each fix.
pub fn explain(blocked: &BTreeSet<Probe>, uplink: UplinkNames<'_>) -> Vec<String> {
    let mut problems = Vec::new();
    problems.extend(forwarded(blocked, uplink));
    problems.extend(ingress(blocked, uplink));
    if blocked.iter().any(|probe| probe.traffic == Traffic::Dns) {
        problems.push(format!(
            "the firewall drops the VMs' DNS queries over TCP: accept TCP and UDP port {DNS_PORT} from the interfaces \
             {LINK_PREFIX}*"
        ));
    }
    let bridges: BTreeSet<_> = blocked
        .iter()
        .filter_map(|probe| if let Traffic::Bridged(name) = &probe.traffic { Some(name) } else { None })
        .collect();
    problems.extend(bridges.into_iter().map(|name| {
        format!(
            "the firewall drops packets between the ports of the bridge {name}: accept those that enter and leave through \
             {name}; beside Docker, run `iptables -I DOCKER-USER -i {name} -o {name} -j ACCEPT` after each of its starts"
        )
    }));
    problems.extend(routed(blocked));
    problems
}

fn routed(blocked: &BTreeSet<Probe>) -> Option<String> {
    let mut interfaces = BTreeSet::new();
    let mut requests = Vec::new();
    for probe in blocked {
        if let Traffic::Routed(name) | Traffic::RoutedReply(name) = &probe.traffic {
            interfaces.insert(name.as_str());
        }
        if matches!(probe.traffic, Traffic::Routed(_)) {
            requests.push(probe);
        }
    }
    if interfaces.is_empty() {
        return None;
    }
    let shown: Vec<_> = interfaces.iter().copied().take(INTERFACES_SHOWN).collect();
    let names = with_rest(list(&shown), interfaces.len() - shown.len());
    let dropped = if requests.is_empty() {
        format!("replies to the VMs on {names}")
    } else {
        format!("outbound connections of the VMs on {names} ({})", ports(&requests))
    };
    let alternative = if requests.is_empty() { "" } else { ON_PURPOSE };
    Some(format!(
        "the firewall does not forward {dropped}: accept the packets from those interfaces, and the replies; beside \
         Docker, run `for link in {}; do iptables -I DOCKER-USER -i $link -j ACCEPT; iptables -I DOCKER-USER -o $link -m \
         conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT; done` after each of its starts; to isolate the VMs on \
         purpose, accept only their packets from and to {DUMMY_ADDRESS}{alternative}",
        shown.join(" ")
    ))
}

/// The problem of a host whose own replies leave through the uplink, while those of its published ports do not.
pub fn explain_diverted_replies(
    UplinkNames { inward, outward }: UplinkNames<'_>,
    range: AddressRange,
) -> String {
    format!(
        "a routing rule sends the replies of published ports to {outward}, so clients beyond the router of {inward} get \
         none: run `ip rule add from {range} lookup main priority 100`, which also takes the VMs' own connections out of \
         {outward}{ON_PURPOSE}"
    )
}

fn forwarded(blocked: &BTreeSet<Probe>, UplinkNames { inward, outward }: UplinkNames<'_>) -> Option<String> {
    let those = |is_wanted: fn(&Traffic) -> bool| -> Vec<_> {
        blocked.iter().filter(|probe| is_wanted(&probe.traffic)).collect()
    };
    let published = those(|traffic| matches!(traffic, Traffic::Published(_)));
    let outbound = those(|traffic| *traffic == Traffic::Outbound);
    let mut dropped = Vec::new();
    if !published.is_empty() {
        dropped.push(format!("requests from {inward} to published ports ({})", ports(&published)));
    }
    if !those(|traffic| matches!(traffic, Traffic::PublishedReply(_))).is_empty() {
        dropped.push(format!("replies from published ports to {outward}"));
    }
    if !outbound.is_empty() {
        dropped.push(format!("connections from VMs to {outward} ({})", ports(&outbound)));
    }
    if !those(|traffic| *traffic == Traffic::OutboundReply).is_empty() {
        dropped.push(format!("replies from {inward} to VMs"));
    }
    for (traffic, ends) in [
        (Traffic::BetweenGuests, "between VMs".to_owned()),
        (Traffic::ToTunnel, format!("from VMs to {TUNNEL_LINK}")),
        (Traffic::FromTunnel, format!("from {TUNNEL_LINK} to VMs")),
    ] {
        let protocols: Vec<_> =
            blocked.iter().filter(|probe| probe.traffic == traffic).map(|probe| probe.protocol).collect();
        match protocols[..] {
            [] => {}
            [Protocol::Tcp] => dropped.push(format!("TCP {ends}")),
            [Protocol::Udp] => dropped.push(format!("UDP {ends}")),
            _ => dropped.push(format!("packets {ends}")),
        }
    }
    let alternative = if published.is_empty() && outbound.is_empty() { "" } else { ON_PURPOSE };
    let (last, others) = dropped.split_last()?;
    let dropped = if others.is_empty() { last.clone() } else { format!("{}, and {last}", list(others)) };
    Some(format!(
        "the firewall does not forward {dropped}: accept the packets from and to the interfaces {LINK_PREFIX}* and \
         {TUNNEL_LINK}, and remove any NAT or routing rule that diverts them{alternative}"
    ))
}

fn ingress(blocked: &BTreeSet<Probe>, uplink: UplinkNames<'_>) -> Option<String> {
    let probes: Vec<_> =
        blocked.iter().filter(|probe| matches!(probe.traffic, Traffic::Ingress(_))).collect();
    if probes.is_empty() {
        return None;
    }
    let interface = |probe: &&Probe| match probe.traffic.origin() {
        Origin::Guest => format!("{LINK_PREFIX}*"),
        Origin::Uplink => uplink.inward.to_owned(),
        Origin::Tunnel => TUNNEL_LINK.to_owned(),
        Origin::Bridge(name) | Origin::Routed(name) => name,
    };
    Some(format!(
        "the firewall drops requests to the ingress ({}) from {}: open those ports{ON_PURPOSE}",
        ports(&probes),
        list(probes.iter().map(interface).collect::<BTreeSet<_>>())
    ))
}

fn ports(probes: &[&Probe]) -> String {
    let ports: BTreeSet<_> = probes.iter().map(|probe| (probe.port, probe.protocol)).collect();
    let shown = list(ports.iter().take(PORTS_SHOWN).map(|(port, protocol)| format!("{port}/{protocol}")));
    with_rest(shown, ports.len().saturating_sub(PORTS_SHOWN))
}

fn with_rest(shown: String, rest: usize) -> String {
    if rest == 0 { shown } else { format!("{shown} and {rest} more") }
}
