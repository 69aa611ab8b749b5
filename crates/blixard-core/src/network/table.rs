//! The nftables table of a host: isolation, outbound limits and NAT, published ports, and the guests' way to the ingress.
//!
//! The host of the destination enforces isolation between tenants. It can trust a source address, because the sender's
//! namespace and WireGuard both check it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr};

use blixard_model::definition::{Egress, Protocol};
use blixard_model::network::{AddressRange, DNS_PORT};
use blixard_model::{NodeId, Subnet, TenantName};

use super::guard::{self, MARK_NEW};
use super::hypervisor::AWAY_FROM_NODES;
use super::map::NetworkMap;
use super::plan::{LINK_PREFIX, PROBE_LINKS, TUNNEL_LINK, Underlay};
use super::ports::{Backend, PortTable};
use super::{probes, refusals, stale_nodes};

/// Removes the table. Declaring it first makes that succeed if it does not exist.
pub const REMOVE: &str = "table ip blixard\ndelete table ip blixard\n";

/// A host answers other hosts with "port unreachable" on this UDP port, which `network check` uses as an echo.
pub const PROBE_PORT: u16 = 9;

/// An `nft` script that replaces the table in one transaction.
pub fn table(map: &NetworkMap, node: NodeId, underlay: &Underlay, ports: &PortTable) -> String {
    let range = ports.range;
    let nodes = map.nodes.values().filter_map(|node| Some(node.tunnel.as_ref()?.address));
    let endpoints = underlay.values().filter_map(ipv4);
    let reported = map.all_nodes().flat_map(|(_, node)| &node.report.addresses).copied();
    let hosts = endpoints.chain(reported).filter(|address| !range.contains(*address));
    let parts = [
        set("nodes", nodes),
        set("hosts", hosts),
        tenants(map, node),
        open_connections(map, node),
        limits(map, node),
        proxies(map, node, underlay, range),
        port_chains(ports),
        probed_ports(ports),
        guard::marking_chain(),
        chains(range, &stale_nodes::rule(map, node)),
    ];
    format!("{REMOVE}table ip blixard {{\n{}}}\n", parts.concat())
}

const fn ipv4(address: &IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(*address),
        IpAddr::V6(_) => None,
    }
}

pub(super) fn list<T: Display>(values: impl IntoIterator<Item = T>) -> String {
    values.into_iter().map(|value| value.to_string()).collect::<Vec<_>>().join(", ")
}

/// Matches the destinations of one family that `allowTo` does not name.
pub(super) fn exceptions<'a>(allow_to: impl Iterator<Item = &'a Subnet>, is_ipv4: bool) -> String {
    let of_family: Vec<_> = allow_to.filter(|subnet| subnet.is_ipv4() == is_ipv4).collect();
    // A set must not have overlapping ranges.
    let is_widest =
        |subnet: &&&Subnet| !of_family.iter().any(|other| other != *subnet && other.contains(***subnet));
    let allowed = list(of_family.iter().filter(is_widest));
    let family = if is_ipv4 { "ip" } else { "ip6" };
    if allowed.is_empty() { allowed } else { format!(" {family} daddr != {{ {allowed} }}") }
}

/// The rules for the new connections of this host's VMs that leave the cluster network.
fn limits(map: &NetworkMap, node: NodeId) -> String {
    let mut rules = String::new();
    for vm in map.vms.values().filter(|vm| vm.node == Some(node)) {
        for limit in vm.limits.iter().filter(|limit| !limit.egress.is_all()) {
            let except = exceptions(limit.allow_to.iter(), true);
            let verdict = if limit.egress == Egress::Internet { "jump private" } else { "reject" };
            rules += &format!("ip saddr {}{except} {verdict}\n", vm.address);
        }
    }
    // The daemon reads the set every few seconds, because it is lost with each change of the table.
    let set = refusals::declaration(10);
    let private = list(Egress::PRIVATE);
    format!(
        "{set}\nchain private {{\nip daddr != {{ {private} }} return\n{}\nreject\n}}\nchain limits {{\n{rules}}}\n",
        refusals::RECORD
    )
}

/// A guest that connects to an ingress host reaches the proxy of its own host, or else that one through the tunnel. The
/// proxy thus sees the guest's address, and no guest passes `allowClients` as its host.
fn proxies(map: &NetworkMap, node: NodeId, underlay: &Underlay, range: AddressRange) -> String {
    let ports_of = |id: &NodeId| Some(&map.nodes.get(id)?.report.proxy.as_ref()?.ports);
    let local_ports = ports_of(&node).cloned().unwrap_or_default();
    let mut redirects = String::new();
    for (id, host) in map.nodes.iter().filter(|(id, _)| **id != node && map.proxy.hosts.contains(id)) {
        // A host can report any address, and would then receive the guests' requests for it.
        let mut addresses: BTreeSet<_> = underlay.get(id).and_then(ipv4).into_iter().collect();
        if map.proxy.key_holders.contains(id) {
            addresses.extend(&host.report.addresses);
        }
        if addresses.is_empty() {
            continue;
        }
        for port in ports_of(id).into_iter().flatten() {
            let remote = host.tunnel.as_ref().map(|tunnel| tunnel.address);
            if let Some(target) = local_ports.contains(port).then(|| range.gateway()).or(remote) {
                redirects +=
                    &format!("ip daddr {{ {} }} tcp dport {port} dnat to {target}\n", list(&addresses));
            }
        }
    }
    let accepted = if local_ports.is_empty() {
        String::new()
    } else {
        format!("tcp dport {{ {} }} accept\n", list(&local_ports))
    };
    format!("chain other_proxies {{\n{redirects}}}\nchain own_proxy {{\n{accepted}}}\n")
}

fn set(name: &str, addresses: impl Iterator<Item = Ipv4Addr>) -> String {
    typed_set(name, "ipv4_addr", addresses)
}

fn typed_set<T: Display + Ord>(name: &str, kind: &str, values: impl Iterator<Item = T>) -> String {
    let values = list(values.collect::<BTreeSet<_>>());
    let elements = if values.is_empty() { values } else { format!("elements = {{ {values} }};") };
    format!("set {name} {{ type {kind}; {elements} }}\n")
}

/// One rule for each tenant that may reach some VM on this host.
fn tenants(map: &NetworkMap, node: NodeId) -> String {
    let mut reachable: BTreeMap<&TenantName, Vec<_>> = BTreeMap::new();
    // `admitted` has the same rules for both directions of a connection.
    let [mut sets, mut rules, mut admitted] = [const { String::new() }; 3];
    for (id, vm) in map.vms.iter().filter(|(_, vm)| vm.node == Some(node)) {
        let Some(closed) = map.closed_ports(id, vm) else { continue };
        if !closed.is_empty() {
            let address = vm.address;
            let ports = list(closed);
            rules += &format!("ip daddr {address} tcp dport {{ {ports} }} drop\n");
            admitted += &format!(
                "meta l4proto tcp ct reply ip saddr {address} ct reply proto-src {{ {ports} }} goto end\n"
            );
        }
        for tenant in vm.allow_from.iter().chain([id.tenant()]) {
            reachable.entry(tenant).or_default().push(vm.address);
        }
    }
    for (tenant, targets) in reachable {
        let members = map.vms.iter().filter(|(id, _)| id.tenant() == tenant).map(|(_, vm)| vm.address);
        sets += &set(&format!("from_{tenant}"), members);
        sets += &set(&format!("open_to_{tenant}"), targets.into_iter());
        rules += &format!("ip saddr @from_{tenant} ip daddr @open_to_{tenant} accept\n");
        admitted +=
            &format!("ct original ip saddr @from_{tenant} ct reply ip saddr @open_to_{tenant} return\n");
    }
    format!("{sets}chain tenants {{\n{rules}}}\nchain still_admitted {{\n{admitted}goto end\n}}\n")
}

/// Ends a connection to a VM whose permission has been withdrawn. Each packet is checked: a connection whose entry was deleted
/// would be tracked again from the next packet of either side.
///
/// A published port stays allowed while its VM is not healthy. UDP flows to published ports are deleted instead. A new outbound
/// limit restarts its guest, which ends only TCP connections.
fn open_connections(map: &NetworkMap, node: NodeId) -> String {
    let all = map.vms.values().map(|vm| vm.address);
    let local = map.vms.values().filter(|vm| vm.node == Some(node)).map(|vm| vm.address);
    let published = map.vms.values().flat_map(|vm| {
        let ports = vm.published.iter().filter(|port| port.protocol == Protocol::Tcp);
        ports.map(|port| format!("{} . {}", port.publish, vm.address))
    });
    let sets = [
        set("vms", all),
        set("local_vms", local),
        typed_set("published_tcp", "inet_service . ipv4_addr", published),
    ];
    sets.concat()
        + "chain end {
meta l4proto tcp reject with tcp reset
drop
}
chain still_published {
meta l4proto tcp ct reply ip saddr @vms ct original proto-dst . ct reply ip saddr != @published_tcp goto end
}
chain still_allowed {
ct status dnat goto still_published
ct reply ip saddr @local_vms ct original ip saddr @vms goto still_admitted
meta l4proto != tcp ct direction original ip saddr @local_vms ip daddr != @vms goto limits
}
"
}

fn port_chains(table: &PortTable) -> String {
    let [mut listeners, mut published, mut closed, mut outbound] = [const { String::new() }; 4];
    for (&(protocol, port), entry) in &table.entries {
        let matched = format!("{protocol} dport {port}");
        for address in &entry.reserved {
            let only = if address.is_unspecified() { String::new() } else { format!(" ip daddr {address}") };
            listeners += &format!("{matched}{only} accept\n");
        }
        published += &round_robin(&matched, &entry.backends);
        if entry.backends.is_empty() {
            // Otherwise an unprivileged listener would get the port while its VM is not healthy.
            let how = if protocol == Protocol::Tcp { " with tcp reset" } else { "" };
            closed += &format!("{matched} ct state new reject{how}\n");
        }
        if protocol == Protocol::Udp {
            let others: Vec<_> = entry.senders(port).map(|sender| format!("ip saddr != {sender} ")).collect();
            outbound += &format!("udp sport {port} {}masquerade random\n", others.concat());
        }
    }
    format!(
        "chain host_listeners {{\n{listeners}}}\nchain published {{\n{published}}}\nchain closed {{\n{closed}}}\n\
         chain outbound {{\n{outbound}masquerade\n}}\n"
    )
}

/// Probes bypass [`round_robin`], because they would take the turns of clients.
fn probed_ports(table: &PortTable) -> String {
    let mut rules = String::new();
    for ((protocol, port), entry) in table.entries.iter().filter(|(_, entry)| entry.backends.len() > 1) {
        for (place, backend) in entry.probed_backends() {
            rules += &format!("{protocol} dport {port} {} dnat to {backend}\n", place.selector());
        }
    }
    format!("chain probed {{\n{rules}}}\n")
}

/// Rules that send new connections to the backends in turn. Of N rules, the first takes every Nth connection, the second
/// every (N-1)th of the rest, and so on.
fn round_robin(matched: &str, backends: &[Backend]) -> String {
    let rule = |(backend, remaining): (&Backend, usize)| match remaining {
        1 => format!("{matched} dnat to {}\n", backend.address),
        _ => format!("{matched} numgen inc mod {remaining} == 0 dnat to {}\n", backend.address),
    };
    backends.iter().zip((1..=backends.len()).rev()).map(rule).collect()
}

/// A guest's connection to a published port of any node is translated here, so no packet of a guest needs to reach a
/// node. Destination NAT to an address outside the range comes from another table, such as Docker's.
fn chains(range: AddressRange, from_stale_nodes: &str) -> String {
    let gateway = range.gateway();
    let guest = format!("\"{LINK_PREFIX}*\"");
    let tunnel = format!("\"{TUNNEL_LINK}\"");
    let [sender, receiver] = PROBE_LINKS;
    let probe = probes::signature();
    format!(
        r#"chain redirect_incoming {{
type nat hook prerouting priority -100;
iifname {guest} ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport 53 dnat to {gateway}:{DNS_PORT}
iifname != {guest} jump host_listeners
{probe} fib daddr type local jump probed
fib daddr type local jump published
iifname {guest} ip daddr @hosts jump published
iifname {guest} ip daddr @hosts jump other_proxies
}}
chain redirect_own {{
type nat hook output priority -100;
jump host_listeners
fib daddr type local jump published
}}
chain translate_source {{
type nat hook postrouting priority 100;
oifname {tunnel} ip daddr != @nodes ct status dnat masquerade
oifname {guest} ct status dnat ip saddr {{ 127.0.0.0/8, {range} }} masquerade
ip saddr {range} ip daddr != {range} goto outbound
}}
chain leaving {{
type filter hook postrouting priority 115;
ip daddr {range} oifname != {guest} oifname != {tunnel} oifname != "lo" drop
meta priority {AWAY_FROM_NODES} ip daddr @hosts drop
}}
chain guest_to_host {{
ct state related accept
ct state established ct direction reply accept
ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport {DNS_PORT} accept
ip daddr {gateway} icmp type echo-request accept
jump own_proxy
reject
}}
chain tunnel_to_host {{
ct state established,related accept
ip saddr @nodes icmp type echo-request accept
jump own_proxy
reject
}}
chain to_host {{
type filter hook input priority -10;
{MARK_NEW}
ct status dnat ct state established jump still_published
iifname {guest} goto guest_to_host
iifname {tunnel} goto tunnel_to_host
iifname != "lo" ip daddr {range} drop
jump host_listeners
jump closed
}}
chain from_host {{
type filter hook output priority -10;
ct status dnat ct state established jump still_published
jump host_listeners
meta l4proto udp fib daddr type local jump closed
}}
chain from_hypervisor {{
type filter hook output priority -5;
meta priority {AWAY_FROM_NODES} ip daddr @hosts reject
}}
chain to_guest {{
ct status dnat accept
iifname {tunnel} ip saddr @nodes accept
iifname {tunnel} jump tenants
iifname {guest} jump tenants
iifname "{sender}" oifname "{receiver}" accept
drop
}}
chain from_guest {{
ip daddr {{ 169.254.0.0/16, 224.0.0.0/4 }} reject
ip daddr @hosts reject
ct status dnat ip daddr != {range} reject
ip daddr != {range} jump limits
}}
chain through_host {{
type filter hook forward priority -10;
{from_stale_nodes}ct state established goto still_allowed
{MARK_NEW}
ct state related accept
oifname {guest} goto to_guest
iifname {tunnel} drop
iifname {guest} goto from_guest
oifname {tunnel} ct status dnat accept
oifname {tunnel} drop
}}
"#
    )
}

#[cfg(test)]
mod tests {
    use super::super::plan::{example, example_with_replicas};
    use super::*;
    use crate::model::PortConflict;

    fn rules(map: &NetworkMap, node: u64, conflicts: &[PortConflict]) -> String {
        let node = NodeId(node);
        let conflicts = conflicts.iter().copied().collect();
        let ports = &PortTable::new(map, node, AddressRange::DEFAULT, &conflicts);
        table(map, node, &Underlay::new(), ports)
    }

    #[test]
    fn other_tenant_reaches_only_vms_that_allow_it() {
        assert!(!rules(&example(), 1, &[]).contains("from_ops"));
        let open = "set open_to_ops { type ipv4_addr; elements = { 10.213.0.3, 10.213.0.4 }; }";
        assert!(rules(&example(), 2, &[]).contains(open));
    }

    #[test]
    fn open_connection_needs_a_published_port_but_no_healthy_vm() {
        let mut map = example();
        let element = "elements = { 8080 . 10.213.0.2 }";
        map.vms.values_mut().for_each(|vm| vm.healthy = false);
        assert!(rules(&map, 2, &[]).contains(element));
        map.vms.values_mut().for_each(|vm| vm.published.clear());
        assert!(!rules(&map, 2, &[]).contains(element));
    }

    #[test]
    fn port_is_balanced_over_healthy_replicas() {
        let mut map = example_with_replicas();
        let all = "chain published {\ntcp dport 8080 numgen inc mod 3 == 0 dnat to 10.213.0.10:80\n\
                   tcp dport 8080 numgen inc mod 2 == 0 dnat to 10.213.0.11:80\n\
                   tcp dport 8080 dnat to 10.213.0.12:80\n}";
        assert!(rules(&map, 2, &[]).contains(all));
        map.vms.values_mut().for_each(|vm| vm.healthy = vm.address.octets()[3] == 11);
        assert!(rules(&map, 2, &[]).contains("chain published {\ntcp dport 8080 dnat to 10.213.0.11:80\n}"));
    }

    #[test]
    fn probe_takes_no_turn_of_a_replica() {
        let mut map = example_with_replicas();
        map.vms
            .values_mut()
            .filter(|vm| vm.address.octets()[3] == 11)
            .for_each(|vm| vm.node = Some(NodeId(2)));
        let probed = "chain probed {\ntcp dport 8080 ip ttl 2 dnat to 10.213.0.11:80\n\
                      tcp dport 8080 ip ttl 3 dnat to 10.213.0.10:80\n}";
        assert!(rules(&map, 2, &[]).contains(probed));
    }

    #[test]
    fn udp_port_closes_with_its_last_replica() {
        let mut map = example_with_replicas();
        let closed = "udp dport 8080 ct state new reject";
        map.vms.values_mut().flat_map(|vm| &mut vm.published).for_each(|port| port.protocol = Protocol::Udp);
        map.vms.values_mut().for_each(|vm| vm.healthy = vm.address.octets()[3] == 11);
        assert!(!rules(&map, 2, &[]).contains(closed));
        map.vms.values_mut().for_each(|vm| vm.healthy = false);
        assert_eq!(rules(&map, 2, &[]).matches(closed).count(), 1);
    }

    #[test]
    fn only_privileged_listener_keeps_its_address() {
        for (address, privileged, kept) in [
            ("127.0.0.53", true, "tcp dport 8080 ip daddr 127.0.0.53 accept\n"),
            ("0.0.0.0", true, "tcp dport 8080 accept\n"),
            ("0.0.0.0", false, ""),
        ] {
            let address = address.parse().unwrap();
            let conflict = PortConflict { protocol: Protocol::Tcp, port: 8080, address, uid: 7, privileged };
            let expected = format!(
                "chain host_listeners {{\n{kept}}}\nchain published {{\ntcp dport 8080 dnat to 10.213.0.2:80\n}}"
            );
            assert!(rules(&example(), 2, &[conflict]).contains(&expected), "{conflict:?}");
        }
    }
}
