//! The rules that limit a guest's own taps.
//!
//! On its bridge, such a guest is a machine with an address of its own. The limit applies where the host would lend the guest its
//! address, through source NAT. Only the last hook knows that, and only the first knows the tap, so a set connects the two.

use blixard_model::Definition;
use blixard_model::definition::Egress;

use super::hypervisor::AWAY_FROM_NODES;
use super::refusals;
use super::table::{exceptions, list};

/// The source and destination of each packet that the guest sends. An entry must last only until that packet leaves the host.
const SENT: &str = "set sent { type ipv4_addr . ipv4_addr; flags dynamic,timeout; timeout 2s; size 65535; }";

/// The connections that were just dropped. TCP tries again after a second, and another VM may soon have the guest's address.
const DROPPED: &str =
    "set dropped { type ipv4_addr . ipv4_addr; flags dynamic,timeout; timeout 3s; size 1024; }";

/// One chain for each tap.
fn on_taps(spec: &Definition, rules: &str) -> Vec<String> {
    let chain = |(index, tap)| {
        format!("chain tap{index} {{ type filter hook ingress device \"{tap}\" priority 0; {rules} }}")
    };
    spec.own_taps().enumerate().map(chain).collect()
}

/// The sets and chains of the family `inet`.
pub(super) fn parts(spec: &Definition) -> Vec<String> {
    let allowed = spec.network.iter().flat_map(|network| &network.allow_to);
    // A connection to a published port has destination NAT.
    let mut exempt = "ct status dnat accept;".to_owned();
    let mut is_outside = "meta nfproto ipv4".to_owned();
    if spec.egress() == Egress::Internet {
        // The bridge's DHCP server names the host's name server, which may be anywhere.
        exempt += " meta l4proto { tcp, udp } th dport 53 accept;";
        is_outside = format!("ip daddr {{ {} }}", list(Egress::PRIVATE));
    }
    is_outside += &exceptions(allowed.clone(), true);
    // Only a single address opens a node.
    let is_not_named = exceptions(allowed.filter(|subnet| subnet.is_single()), true);
    let pair = "ct original ip saddr . ip daddr";
    let refused = refusals::SET;
    let mut parts = vec![
        SENT.to_owned(),
        DROPPED.to_owned(),
        // The update fails if the set is full.
        "chain note_sent { update @sent { ip saddr . ip daddr } accept; drop; }".to_owned(),
        format!("chain refuse {{ update @{refused} {{ {pair} }}; update @dropped {{ {pair} }}; drop; }}"),
        format!(
            "chain through_nat {{ {exempt} {is_outside} goto refuse; meta priority set {AWAY_FROM_NODES}; }}"
        ),
        // With `br_netfilter`, the packets that a bridge passes on come here too, without an input interface.
        format!(
            "chain translated {{ type filter hook postrouting priority 110; \
             ct status snat meta iif != 0 ct direction original {pair} @sent goto through_nat; }}"
        ),
        format!(
            "chain checked {{ type filter hook postrouting priority 120; \
             meta priority {AWAY_FROM_NODES} meta priority set none; }}"
        ),
        // That hook cannot reject a packet, so this one answers the guest's next attempt.
        format!("chain refuse_again {{ {exempt} reject; }}"),
        "chain repeated { type filter hook forward priority -10; \
         ct state new ip saddr . ip daddr @dropped goto refuse_again; }"
            .to_owned(),
    ];
    parts.extend(on_taps(spec, &format!("meta nfproto ipv4{is_not_named} goto note_sent;")));
    parts
}

/// The chains of the family `netdev`. A chain of `inet` does not see a packet with two VLAN tags, which the host may still route.
pub(super) fn link_parts(spec: &Definition) -> Vec<String> {
    // These are the types of the two tags. `meta protocol` skips both.
    on_taps(spec, "@ll,96,16 { 0x8100, 0x88a8 } @ll,128,16 { 0x8100, 0x88a8 } drop;")
}
