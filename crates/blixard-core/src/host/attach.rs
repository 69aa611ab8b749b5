//! Connects one VM to the network: its namespace, and the values that its guest needs.
//!
//! ```text
//! guest ── guest0 (tap) ══ nftables `fwd` ══ outer ── veth `bx…` on the host, or a macvlan on the LAN
//!          └──────── the VM's network namespace ───┘
//! ```
//! Every runner opens the same tap name, so the runner does not depend on the VM's address.

use std::net::Ipv4Addr;

use blixard_types::network::{AddressRange, GUEST_MTU, GUEST_TAP};
use blixard_types::spec::NetworkMode;
use blixard_types::{Spec, VmId};

use crate::fencing::assignment::Attachment;
use crate::network::plan::link_name;
use crate::ports::taps::add_tap_arguments;
use crate::ports::units::GuestNamespace;

/// The host's end of every link has this address, so that a guest's neighbour table stays valid when it moves live.
const GATEWAY_MAC: &str = "02:62:6c:78:00:02";

/// A VM wants to be on the LAN, and its host does not offer that.
#[derive(Debug, thiserror::Error)]
#[error("the VM has `network.mode = \"lan\"`, but this host does not set `network.lan` to an interface")]
pub struct NoLan;

/// Whether the VM's runner opens the tap in a namespace of its own.
#[must_use]
pub fn has_tap(spec: &Spec) -> bool {
    matches!(spec.network_mode(), Some(NetworkMode::Cluster | NetworkMode::Lan))
}

/// The network settings on a VM's identity disk.
#[must_use]
pub fn identity_values(vm: &VmId, attachment: Attachment) -> Vec<(&'static str, String)> {
    match attachment {
        Attachment::None => Vec::new(),
        Attachment::Lan { mac } => vec![("blixard.mac", mac_text(mac))],
        Attachment::Cluster { address, range } => vec![
            ("blixard.address", address.to_string()),
            ("blixard.gateway", range.gateway().to_string()),
            ("blixard.mtu", GUEST_MTU.to_string()),
            ("network.dns", range.gateway().to_string()),
            ("network.search_domains", format!("{}.internal", vm.tenant())),
        ],
    }
}

/// The name of a VM's network namespace in `/run/netns`.
#[must_use]
pub fn namespace_name(vm: &VmId) -> String {
    format!("blixard-{}.{}", vm.tenant(), vm.name())
}

/// The commands that create and remove a VM's namespace. `lan` is the host's interface for guests on the LAN.
pub fn namespace(
    vm: &VmId,
    spec: &Spec,
    attachment: Attachment,
    lan: Option<&str>,
) -> Result<Option<GuestNamespace>, NoLan> {
    // Without a namespace, QEMU's user-mode network would reach whatever the host does.
    if !has_tap(spec) && !spec.isolated {
        return Ok(None);
    }
    let name = namespace_name(vm);
    let mut setup =
        vec![words(&format!("ip netns add {name}")), words(&format!("ip -n {name} link set lo up"))];
    if has_tap(spec) {
        setup.extend([
            add_tap(&name, spec),
            words(&format!("ip -n {name} link set {GUEST_TAP} addrgenmode none up")),
        ]);
    }
    match attachment {
        Attachment::None => {}
        Attachment::Lan { .. } if spec.isolated => {}
        Attachment::Cluster { address, range } => {
            setup.extend(
                routed(&name, address, range, spec.isolated).into_iter().chain(connection(attachment)),
            );
        }
        Attachment::Lan { mac } => setup.extend(on_lan(&name, &mac_text(mac), lan.ok_or(NoLan)?)),
    }
    // The kernel empties a deleted namespace later, so delete the link first: the next start may reuse its name.
    let removal = [format!("ip -n {name} link delete outer"), format!("ip netns delete {name}")];
    let removal = removal.iter().map(|line| words(line)).collect();
    Ok(Some(GuestNamespace { path: format!("/run/netns/{name}"), setup, removal }))
}

fn add_tap(namespace: &str, spec: &Spec) -> Vec<String> {
    let multi_queue = spec.network.as_ref().is_some_and(|network| network.multi_queue);
    [words(&format!("ip -n {namespace}")), add_tap_arguments(GUEST_TAP, spec.account.as_ref(), multi_queue)]
        .concat()
}

fn routed(namespace: &str, address: Ipv4Addr, range: AddressRange, is_isolated: bool) -> Vec<Vec<String>> {
    let link = link_name(address);
    // An isolated guest can answer the connections of its host, but open none.
    let only = if is_isolated {
        format!(" ip daddr {} tcp flags & (syn | ack) != syn", range.gateway())
    } else {
        String::new()
    };
    // Forged sources and IPv6 end here, where a flush of the host's rules has no effect.
    let filter = format!(
        "ip daddr 127.0.0.0/8 drop; ip saddr {address}{only} fwd to outer; arp saddr ip {address} fwd to outer;"
    );
    vec![
        words(&format!(
            "ip link add {link} mtu {GUEST_MTU} address {GATEWAY_MAC} type veth peer name outer mtu {GUEST_MTU} netns {namespace}"
        )),
        join_links(namespace, &filter),
        words(&format!("ip -n {namespace} link set outer addrgenmode none up")),
        // Lets a published port answer on 127.0.0.1.
        words(&format!("sysctl -q -w net.ipv4.conf.{link}.route_localnet=1")),
        words(&format!("ip link set {link} addrgenmode none")),
        // The daemon brings a link up once it has this address, and the network map places its VM on this host.
        words(&format!("ip address replace {}/32 dev {link}", range.gateway())),
    ]
}

/// The commands that connect a VM's namespace to its host. A reserved epoch starts without them.
#[must_use]
pub fn connection(attachment: Attachment) -> Vec<Vec<String>> {
    let Attachment::Cluster { address, .. } = attachment else { return Vec::new() };
    let link = link_name(address);
    vec![
        words(&format!("ip link set {link} up")),
        words(&format!("ip route replace {address}/32 dev {link}")),
    ]
}

fn on_lan(namespace: &str, mac: &str, lan: &str) -> Vec<Vec<String>> {
    vec![
        words(&format!(
            "ip link add link {lan} name outer address {mac} netns {namespace} type macvlan mode bridge"
        )),
        join_links(namespace, &format!("ether saddr {mac} fwd to outer;")),
        words(&format!("ip -n {namespace} link set outer addrgenmode none allmulticast on up")),
    ]
}

/// Passes all frames to the guest, and those from the guest that `filter` forwards.
fn join_links(namespace: &str, filter: &str) -> Vec<String> {
    let hook = |device: &str| format!("type filter hook ingress device {device} priority 0; policy drop;");
    let rules = format!(
        "table netdev blixard {{ chain from_guest {{ {} {filter} }}; chain to_guest {{ {} fwd to {GUEST_TAP}; }}; }}",
        hook(GUEST_TAP),
        hook("outer"),
    );
    words(&format!("ip netns exec {namespace} nft")).into_iter().chain([rules]).collect()
}

fn mac_text(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Splits a command whose arguments are validated names and addresses, which contain no spaces.
fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}
