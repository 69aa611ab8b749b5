//! The nftables table of a host: isolation, outbound NAT and published ports.
//!
//! The host of the destination enforces isolation between tenants. It can trust a source address, because the sender's
//! namespace and WireGuard both check it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::IpAddr;

use blixard_types::network::{AddressRange, DNS_PORT};
use blixard_types::spec::Protocol;
use blixard_types::{NodeId, TenantName};

use super::attach::LINK_PREFIX;
use super::map::NetworkMap;
use super::plan::{TUNNEL_LINK, Underlay};

/// Removes the table. Declaring it first makes that succeed if it does not exist.
pub const REMOVE: &str = "table ip blixard\ndelete table ip blixard\n";

/// A host answers other hosts with "port unreachable" on this UDP port, which `network check` uses as an echo.
pub const PROBE_PORT: u16 = 9;

/// The inputs of a host's rules, other than the map.
pub struct HostView<'a> {
    pub node: NodeId,
    pub range: AddressRange,
    pub underlay: &'a Underlay,
    /// The ports on which the host's own programs listen. No VM takes them over.
    pub listening: &'a BTreeSet<(Protocol, u16)>,
}

/// An `nft` script that replaces the table in one transaction.
#[must_use]
pub fn table(map: &NetworkMap, host: &HostView<'_>) -> String {
    let nodes = map.nodes.values().filter_map(|node| Some(node.tunnel.as_ref()?.address));
    let hosts = host.underlay.values().copied().filter(IpAddr::is_ipv4);
    let parts = [
        set("nodes", nodes),
        set("hosts", hosts),
        tenants(map, host.node),
        ports(map, host),
        chains(host.range),
    ];
    format!("{REMOVE}table ip blixard {{\n{}}}\n", parts.concat())
}

fn set<T: Display + Ord>(name: &str, addresses: impl Iterator<Item = T>) -> String {
    let addresses: Vec<_> = addresses.collect::<BTreeSet<_>>().iter().map(T::to_string).collect();
    let elements = if addresses.is_empty() {
        String::new()
    } else {
        format!("elements = {{ {} }};", addresses.join(", "))
    };
    format!("set {name} {{ type ipv4_addr; {elements} }}\n")
}

/// One rule for each tenant that may reach some VM on this host.
fn tenants(map: &NetworkMap, node: NodeId) -> String {
    let mut reachable: BTreeMap<&TenantName, Vec<_>> = BTreeMap::new();
    for (id, vm) in map.vms.iter().filter(|(_, vm)| vm.node == Some(node)) {
        for tenant in vm.allow_from.iter().chain([id.tenant()]) {
            reachable.entry(tenant).or_default().push(vm.address);
        }
    }
    let (mut sets, mut rules) = (String::new(), String::new());
    for (tenant, targets) in reachable {
        let members = map.vms.iter().filter(|(id, _)| id.tenant() == tenant).map(|(_, vm)| vm.address);
        sets += &set(&format!("from_{tenant}"), members);
        sets += &set(&format!("open_to_{tenant}"), targets.into_iter());
        rules += &format!("ip saddr @from_{tenant} ip daddr @open_to_{tenant} accept\n");
    }
    format!("{sets}chain tenants {{\n{rules}}}\n")
}

fn ports(map: &NetworkMap, host: &HostView<'_>) -> String {
    let (mut here, mut elsewhere, mut closed) = (String::new(), String::new(), String::new());
    for vm in map.vms.values() {
        for port in
            vm.published.iter().filter(|port| !host.listening.contains(&(port.protocol, port.publish)))
        {
            let matched = format!("{} dport {}", port.protocol, port.publish);
            if vm.healthy {
                here += &format!(
                    "{matched} dnat to {}:{}
",
                    vm.address, port.port
                );
                elsewhere += &format!(
                    "{matched} accept
"
                );
            } else if port.protocol == Protocol::Udp {
                // Otherwise the kernel would track the flow, and not translate it when the port opens again.
                closed += &format!(
                    "{matched} ct state new reject
"
                );
            }
        }
    }
    format!(
        "chain published {{
{here}}}
chain to_other_host {{
{elsewhere}reject
}}
chain closed {{
{closed}}}
"
    )
}

fn chains(range: AddressRange) -> String {
    let (gateway, guest, tunnel) =
        (range.gateway(), format!("\"{LINK_PREFIX}*\""), format!("\"{TUNNEL_LINK}\""));
    format!(
        r#"chain redirect_incoming {{
type nat hook prerouting priority -100;
iifname {guest} ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport 53 dnat to {gateway}:{DNS_PORT}
fib daddr type local jump published
}}
chain redirect_own {{
type nat hook output priority -100;
fib daddr type local jump published
}}
chain translate_source {{
type nat hook postrouting priority 100;
oifname {tunnel} ct status dnat masquerade
oifname {guest} ct status dnat ip saddr {{ 127.0.0.0/8, {range} }} masquerade
ip saddr {range} ip daddr != {range} masquerade
}}
chain no_plaintext {{
type filter hook postrouting priority 0;
ip daddr {range} oifname != {guest} oifname != {tunnel} oifname != "lo" drop
}}
chain guest_to_host {{
ct state established,related accept
ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport {DNS_PORT} accept
ip daddr {gateway} icmp type echo-request accept
reject
}}
chain tunnel_to_host {{
ct state established,related accept
ip saddr @nodes icmp type echo-request accept
reject
}}
chain to_host {{
type filter hook input priority -10;
iifname {guest} goto guest_to_host
iifname {tunnel} goto tunnel_to_host
iifname != "lo" ip daddr {range} drop
jump closed
}}
chain from_host {{
type filter hook output priority -10;
meta l4proto udp fib daddr type local jump closed
}}
chain to_guest {{
ct status dnat accept
iifname {tunnel} ip saddr @nodes accept
iifname {tunnel} jump tenants
iifname {guest} jump tenants
drop
}}
chain from_guest {{
ip daddr {{ 169.254.0.0/16, 224.0.0.0/4 }} reject
ip daddr @hosts goto to_other_host
}}
chain through_host {{
type filter hook forward priority -10;
ct state established,related accept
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
    use super::super::plan::example;
    use super::*;

    fn rules(map: &NetworkMap, node: u64, listening: &[(Protocol, u16)]) -> String {
        let (underlay, listening) = (&Underlay::new(), &listening.iter().copied().collect());
        table(map, &HostView { node: NodeId(node), range: AddressRange::DEFAULT, underlay, listening })
    }

    #[test]
    fn other_tenant_reaches_only_vms_that_allow_it() {
        assert!(!rules(&example(), 1, &[]).contains("from_ops"));
        let open = "set open_to_ops { type ipv4_addr; elements = { 10.213.0.3, 10.213.0.4 }; }";
        assert!(rules(&example(), 2, &[]).contains(open));
    }

    #[test]
    fn port_needs_healthy_vm_and_no_listener() {
        let (mut map, rule) = (example(), "tcp dport 8080 dnat to 10.213.0.2:80");
        assert!(rules(&map, 2, &[(Protocol::Udp, 8080)]).contains(rule));
        assert!(!rules(&map, 2, &[(Protocol::Tcp, 8080)]).contains(rule));
        map.vms.values_mut().for_each(|vm| vm.healthy = false);
        assert!(!rules(&map, 2, &[]).contains(rule));
    }
}
