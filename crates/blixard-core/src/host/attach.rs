//! Connects one VM to the network: its namespace, and the values that its guest needs.
//!
//! ```text
//! guest ── guest0 (tap) ══ nftables `fwd` ══ outer ── veth `bx…` on the host, or a macvlan on the LAN
//!          └──────── the VM's network namespace ───┘
//! ```
//! Every runner opens the same tap name, so the runner does not depend on the VM's address.

use std::net::Ipv4Addr;

use blixard_model::definition::{Interface, MacvtapMode};
use blixard_model::network::{AddressRange, GUEST_MTU, GUEST_TAP};
use blixard_model::{Definition, VmId};

use crate::fencing::assignment::{Attachment, mac_text};
use crate::host::paths::HostLayout;
use crate::network::plan::link_name;
use crate::network::{has_tap, ipv6};
use crate::ports::taps::{add_tap_arguments, bridge_port_arguments};
use crate::ports::units::GuestNamespace;

/// The host's end of every link has this address, so that a guest's neighbour table stays valid when it moves live.
const GATEWAY_MAC: &str = "02:62:6c:78:00:02";

/// A VM wants to be on the LAN, and its host does not offer that.
#[derive(Debug, thiserror::Error)]
#[error("the VM is on a LAN, but this host does not set `{0}` to an interface")]
pub struct NoLan(String);

/// The network settings on a VM's identity disk.
pub fn identity_values(vm: &VmId, spec: &Definition, attachment: Attachment) -> Vec<(String, String)> {
    let mut values = match attachment {
        Attachment::None => Vec::new(),
        Attachment::Lan { mac } => vec![("blixard.mac", mac_text(mac))],
        Attachment::Cluster { address, range } => vec![
            ("blixard.address", address.to_string()),
            ("blixard.gateway", range.gateway().to_string()),
            ("blixard.mtu", GUEST_MTU.to_string()),
            ("network.dns", range.gateway().to_string()),
            ("network.search_domains", format!("{}.internal", vm.tenant())),
        ],
    };
    if let Attachment::Cluster { address, range } = attachment {
        values.push(("blixard.range", range.to_string()));
        values.extend(spec.has_ipv6().then(|| ("blixard.address6", ipv6::address_of(address).to_string())));
    }
    let macs = spec.lans().filter_map(|(name, mac)| Some((format!("blixard.mac.{name}"), mac?.to_owned())));
    values.into_iter().map(|(name, value)| (name.to_owned(), value)).chain(macs).collect()
}

/// The name of a VM's network namespace in `/run/netns`.
pub fn namespace_name(vm: &VmId) -> String {
    format!("blixard-{}.{}", vm.tenant(), vm.name())
}

/// The commands that create and remove a VM's namespace. `lan` is the host's interface for guests on the LAN.
pub fn namespace(
    vm: &VmId,
    spec: &Definition,
    attachment: Attachment,
    lan: Option<&str>,
    layout: &HostLayout,
) -> Result<Option<GuestNamespace>, NoLan> {
    // Without a namespace, QEMU's user-mode network would reach whatever the host does.
    if !has_tap(spec) && !spec.isolated {
        return Ok(None);
    }
    let name = namespace_name(vm);
    let mut setup =
        vec![words(&format!("ip netns add {name}")), words(&format!("ip -n {name} link set lo up"))];
    if has_tap(spec) {
        setup.extend(add_tap(&name, GUEST_TAP, spec));
    }
    match attachment {
        Attachment::None => {}
        Attachment::Lan { .. } if spec.isolated => {}
        Attachment::Cluster { address, range } => {
            setup.extend(routed(&name, address, range, spec).into_iter().chain(connection(attachment, spec)));
        }
        Attachment::Lan { mac } => {
            let lan = lan.ok_or_else(|| NoLan("network.lan".to_owned()))?;
            setup.extend(on_lan(&name, [GUEST_TAP, "outer"], &mac_text(mac), lan, MacvtapMode::Bridge));
        }
    }
    // The kernel empties a deleted namespace later, so delete the link first: the next start may reuse its name.
    let further = further_links(&name, spec, layout)?;
    let links = (0..further.len()).map(|index| format!("outer{index}")).chain(["outer".to_owned()]);
    let removal = links
        .map(|link| format!("ip -n {name} link delete {link}"))
        .chain([format!("ip netns delete {name}")]);
    let removal = removal.map(|line| words(&line)).collect();
    setup.extend(further.concat());
    Ok(Some(GuestNamespace { path: format!("/run/netns/{name}"), setup, removal }))
}

fn add_tap(namespace: &str, tap: &str, spec: &Definition) -> Vec<Vec<String>> {
    let multi_queue = spec.network.as_ref().is_some_and(|network| network.multi_queue);
    vec![
        [words(&format!("ip -n {namespace}")), add_tap_arguments(tap, spec.account.as_ref(), multi_queue)]
            .concat(),
        words(&format!("ip -n {namespace} link set dev {tap} addrgenmode none up")),
    ]
}

fn routed(namespace: &str, address: Ipv4Addr, range: AddressRange, spec: &Definition) -> Vec<Vec<String>> {
    let link = link_name(address);
    // An isolated guest can answer the connections of its host, but open none.
    let only = if spec.isolated {
        format!(" ip daddr {} tcp flags & (syn | ack) != syn", range.gateway())
    } else {
        String::new()
    };
    // Forged sources end here, where a flush of the host's rules has no effect.
    let filter = format!(
        "ip daddr 127.0.0.0/8 drop; ip saddr {address}{only} fwd to outer; arp saddr ip {address} fwd to outer;"
    ) + &if spec.has_ipv6() && !spec.isolated {
        ipv6::guest_filter(address)
    } else {
        String::new()
    };
    vec![
        words(&format!(
            "ip link add {link} mtu {GUEST_MTU} address {GATEWAY_MAC} type veth peer name outer mtu {GUEST_MTU} netns {namespace}"
        )),
        join_links(namespace, [GUEST_TAP, "outer"], &filter),
        words(&format!("ip -n {namespace} link set outer addrgenmode none up")),
        // Lets a published port answer on 127.0.0.1.
        words(&format!("sysctl -q -w net.ipv4.conf.{link}.route_localnet=1")),
        words(&format!("ip link set {link} addrgenmode none")),
        // The daemon brings a link up once it has this address, and the network map places its VM on this host.
        words(&format!("ip address replace {}/32 dev {link}", range.gateway())),
    ]
}

/// The commands that connect a VM's namespace to its host. A reserved epoch starts without them.
pub fn connection(attachment: Attachment, spec: &Definition) -> Vec<Vec<String>> {
    let Attachment::Cluster { address, .. } = attachment else { return Vec::new() };
    let link = link_name(address);
    let ipv6 = ipv6::link_commands(address).into_iter().filter(|_| spec.has_ipv6());
    [format!("link set {link} up"), format!("route replace {address}/32 dev {link}")]
        .into_iter()
        .chain(ipv6)
        .map(|line| words(&format!("ip {line}")))
        .collect()
}

/// The guest's taps that lead to a LAN or a bridge. Each has a link `outerN` of its own.
fn further_links(
    namespace: &str,
    spec: &Definition,
    layout: &HostLayout,
) -> Result<Vec<Vec<Vec<String>>>, NoLan> {
    let mut links = Vec::new();
    for (name, mac) in spec.lans() {
        let tap = format!("lan-{name}");
        let outer = format!("outer{}", links.len());
        let lan = layout.lans.get(name).ok_or_else(|| NoLan(format!("network.lans.{name}")))?;
        let mut setup = add_tap(namespace, &tap, spec);
        if !spec.isolated
            && let Some(mac) = mac
        {
            setup.extend(on_lan(namespace, [&tap, &outer], mac, lan, MacvtapMode::Bridge));
        }
        links.push(setup);
    }
    for Interface { id, mac, bridge, macvtap, .. } in spec.host_interfaces().filter(|_| has_tap(spec)) {
        let mut setup = add_tap(namespace, id, spec);
        let outer = format!("outer{}", links.len());
        if let Some(macvtap) = macvtap {
            setup.extend(on_lan(namespace, [id, &outer], mac, &macvtap.link, macvtap.mode));
        } else {
            // The host's end has the tap's name, so that the host's own network configuration finds it.
            let bridge = bridge.as_ref().or(layout.bridge.as_ref());
            let mut up = vec!["ip", "link", "set", "dev", id];
            up.extend(bridge.into_iter().flat_map(|name| bridge_port_arguments(name)));
            up.push("up");
            setup.extend([
                words(&format!("ip link add name {id} type veth peer name {outer} netns {namespace}")),
                join_links(namespace, [id, &outer], &format!("fwd to {outer};")),
                words(&format!("ip -n {namespace} link set {outer} addrgenmode none up")),
                up.into_iter().map(str::to_owned).collect(),
            ]);
        }
        links.push(setup);
    }
    Ok(links)
}

fn on_lan(
    namespace: &str,
    [tap, outer]: [&str; 2],
    mac: &str,
    lan: &str,
    mode: MacvtapMode,
) -> Vec<Vec<String>> {
    let kind = format!("type macvlan mode {}", mode.name());
    vec![
        words(&format!("ip link add link {lan} name {outer} address {mac} netns {namespace} {kind}")),
        join_links(namespace, [tap, outer], &format!("ether saddr {mac} fwd to {outer};")),
        words(&format!("ip -n {namespace} link set {outer} addrgenmode none allmulticast on up")),
    ]
}

/// Passes all frames to the guest, and those from the guest that `filter` forwards.
fn join_links(namespace: &str, [tap, outer]: [&str; 2], filter: &str) -> Vec<String> {
    let chain = |name: &str, device: &str, rules: &str| {
        let hook = format!("type filter hook ingress device \"{device}\" priority 0; policy drop;");
        format!("chain {name}_{outer} {{ {hook} {rules} }};")
    };
    let chains = [chain("to", tap, filter), chain("from", outer, &format!("fwd to \"{tap}\";"))];
    let rules = format!("table netdev blixard {{ {} }}", chains.join(" "));
    words(&format!("ip netns exec {namespace} nft")).into_iter().chain([rules]).collect()
}

/// Splits a command whose arguments are validated names and addresses, which contain no spaces.
fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}
