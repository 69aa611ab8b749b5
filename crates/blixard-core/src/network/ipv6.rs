//! Outbound IPv6: a guest's private address, and the host's table that limits and masquerades it.
//!
//! The address embeds the VM's IPv4 address, so nothing is allocated. Both ends of its link have fixed MAC addresses, so static
//! neighbours replace discovery.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use blixard_model::NodeId;
use blixard_model::definition::Egress;

use super::guard::{self, MARK_NEW};
use super::map::{MapVm, NetworkMap};
use super::plan::{LINK_PREFIX, Underlay, link_name};
use super::table::{exceptions, list};

pub const REMOVE: &str = "table ip6 blixard\ndelete table ip6 blixard\n";
const PREFIX: Ipv6Addr = Ipv6Addr::new(0xfd62, 0x6c78, 0x6172, 0, 0, 0, 0, 0);
/// modules/guest/network.nix gives this address to every guest.
const GUEST_MAC: &str = "02:62:6c:78:00:01";
/// NAT64 and 6to4 would bypass the rules for IPv4. The last two are the metadata services of clouds.
const FORBIDDEN: &str = "64:ff9b::/32, 2002::/16, fd00:ec2::254, fd20:ce::254";

pub fn address_of(vm: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(PREFIX.to_bits() | u128::from(vm.to_bits()))
}

/// The rule in a VM's namespace. No packet for another guest, or with a forged source, leaves it.
pub(crate) fn guest_filter(vm: Ipv4Addr) -> String {
    format!(" ip6 saddr {} ip6 daddr != {{ {PREFIX}/96, fe00::/7 }} fwd to outer;", address_of(vm))
}

/// The arguments of `ip` that lead replies to a VM.
pub fn link_commands(vm: Ipv4Addr) -> [String; 2] {
    let target = format!("{} dev {}", address_of(vm), link_name(vm));
    [format!("neighbour replace {target} lladdr {GUEST_MAC}"), format!("route replace {target}")]
}

impl MapVm {
    pub fn has_ipv6(&self) -> bool {
        self.limits.iter().any(|limit| limit.ipv6)
    }
}

/// An `nft` script that replaces the table. `None` if no VM on the host has IPv6.
pub fn table(map: &NetworkMap, node: NodeId, underlay: &Underlay) -> Option<String> {
    let mut vms = map.vms.values().filter(|vm| vm.node == Some(node) && vm.has_ipv6()).peekable();
    vms.peek()?;
    let endpoints =
        underlay.values().filter_map(|ip| if let IpAddr::V6(address) = ip { Some(address) } else { None });
    let reported = map.all_nodes().flat_map(|(_, node)| &node.report.ipv6);
    // A set must not be empty.
    let hosts: BTreeSet<_> = endpoints.chain(reported).chain([&Ipv6Addr::LOCALHOST]).collect();
    // The machines beside the nodes have global addresses too. Most sites get at least a /56.
    let site = |host: &&Ipv6Addr| format!("{}/56", Ipv6Addr::from_bits(host.to_bits() >> 72 << 72));
    let sites = list(hosts.iter().map(site).collect::<BTreeSet<_>>());
    let hosts = list(hosts);
    let guest = format!("\"{LINK_PREFIX}*\"");
    let mut limits = String::new();
    for vm in vms {
        let source = format!("ip6 saddr {}", address_of(vm.address));
        for limit in vm.limits.iter().filter(|limit| !limit.egress.is_all()) {
            let verdict = if limit.egress == Egress::Internet { "jump private" } else { "reject" };
            limits += &format!("{source}{} {verdict}\n", exceptions(limit.allow_to.iter(), false));
        }
        limits += &format!("{source} accept\n");
    }
    let marking = guard::marking_chain();
    Some(format!(
        "{REMOVE}table ip6 blixard {{
{marking}chain private {{
    ip6 daddr != 2000::/3 reject
    ip6 daddr {{ {sites} }} reject
}}
chain from_guest {{
    ip6 daddr {{ {FORBIDDEN} }} reject
    ip6 daddr {{ {hosts} }} reject
    ct status dnat reject
    {limits}reject
}}
chain to_host {{
    type filter hook input priority -10;
    {MARK_NEW}
    iifname {guest} reject
}}
chain through_host {{
    type filter hook forward priority -10;
    {MARK_NEW}
    meta l4proto != tcp ct state established ct direction original iifname {guest} goto from_guest
    ct state established,related accept
    oifname {guest} drop
    iifname {guest} goto from_guest
}}
chain translate_source {{
    type nat hook postrouting priority 100;
    ip6 saddr {PREFIX}/96 masquerade
}}
}}
"
    ))
}
