//! The nftables table that notes and drops the probes.

use blixard_model::network::DNS_PORT;

use super::{FAR_ADDRESSES, Place, ROUTED_REPLY_PORTS, SOURCE_PORTS};
use crate::model::PROXY_PORTS;
use crate::network::plan::{LINK_PREFIX, TUNNEL_LINK};
use crate::network::table::list;

/// The name of the table in the family `ip`.
pub const TABLE: &str = "blixard_probe";
/// The set in [`TABLE`] that has the source port of each probe that has passed, with the index of its last interface.
pub const PASSED_SET: &str = "passed";
/// The set in [`TABLE`] that has each address that uses the host as its router, with the index of its interface.
pub const SENDERS_SET: &str = "senders";
const NOT_PUBLIC: &str = "10.0.0.0/8, 100.64.0.0/10, 172.16.0.0/12, 192.168.0.0/16, 224.0.0.0/3";

/// Matches every probe. Real packets rarely have both such a port and such a TTL.
pub(in crate::network) fn signature() -> String {
    let ttl = Place::Remote.ttl();
    format!("ip ttl <= {ttl} meta l4proto {{ tcp, udp }} th sport >= {}", SOURCE_PORTS.start())
}

/// Removes the table. Declaring it first makes that succeed if it does not exist.
pub fn removal() -> String {
    format!("table ip {TABLE}\ndelete table ip {TABLE}\n")
}

/// An `nft` script that replaces the table. `leaving` comes just before source NAT, which may change the port.
///
/// With the index of the uplink, the table also fills [`SENDERS_SET`].
pub fn table(uplink_index: Option<u32>) -> String {
    format!(
        r#"{removal}table ip {TABLE} {{
set {PASSED_SET} {{ type inet_service . iface_index; flags dynamic, timeout; timeout 10s; }}
chain note_leaving {{ update @{PASSED_SET} {{ th sport . meta oif }}; drop; }}
chain of_guests {{
oifname "{LINK_PREFIX}*" goto note_leaving
oifname "{TUNNEL_LINK}" goto note_leaving
ip daddr {{ {far_addresses} }} goto note_leaving
udp dport {reply_ports} goto note_leaving
}}
chain leaving {{
type filter hook postrouting priority 99;
{signature} goto of_guests
}}
chain to_host {{
type filter hook input priority 100000;
{signature} th dport {{ {proxy_ports}, {DNS_PORT} }} update @{PASSED_SET} {{ th sport . meta iif }} drop
{signature} th dport {reply_ports} drop
}}
{senders}}}
"#,
        senders = uplink_index.map_or_default(senders),
        reply_ports = format_args!("{}-{}", ROUTED_REPLY_PORTS.start(), ROUTED_REPLY_PORTS.end()),
        removal = removal(),
        far_addresses = list(FAR_ADDRESSES),
        signature = signature(),
        proxy_ports = list(PROXY_PORTS),
    )
}

/// The chain comes before the other programs' filters. The set outlasts NTP's longest interval, and no probe renews it.
///
/// The last rule is for a VPN. Packets between a bridge's own ports may pass this chain too, and are not routed.
fn senders(uplink_index: u32) -> String {
    format!(
        r#"set {SENDERS_SET} {{ type ipv4_addr . iface_index; flags dynamic, timeout; timeout 1h; size 1024; }}
chain note_sender {{ ip ttl > {ttl} update @{SENDERS_SET} {{ ip saddr . meta iif }}; }}
chain outbound {{
type filter hook forward priority -1000;
iifname "{LINK_PREFIX}*" return
iif {uplink_index} return
oif {uplink_index} goto note_sender
meta oifkind != "bridge" ip daddr != {{ {NOT_PUBLIC} }} goto note_sender
}}
"#,
        ttl = Place::Remote.ttl(),
    )
}
