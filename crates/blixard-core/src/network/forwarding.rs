//! The table that keeps a host from becoming a router.
//!
//! The kernel forwards for all interfaces or for none, because replies to guests arrive on any. So the table drops what concerns
//! no guest. It follows source NAT: a connection that another program translates, as Docker does, is meant to pass.

use super::kept_table::KeptTable;
use super::plan::{LINK_PREFIX, TUNNEL_LINK};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    Ipv4,
    Ipv6,
}

pub fn table(family: Family) -> KeptTable {
    // The kernel forwards no IPv4 packet that claims an address of the host, but does not check IPv6.
    let forged = (family == Family::Ipv6).then(|| {
        "chain forged { type filter hook forward priority 0; meta nfproto ipv6 ct state new fib saddr type local drop; }"
            .to_owned()
    });
    let family = match family {
        Family::Ipv4 => "ipv4",
        Family::Ipv6 => "ipv6",
    };
    let on_link = |link: &str| format!("iifname \"{link}\" accept; oifname \"{link}\" accept;");
    // The host's own packets, and those that a bridge passes on, have no input interface here. The packets of the
    // host's tunnels have one, so they are recognized by their source address.
    let chain = format!(
        "chain forwarded {{ type filter hook postrouting priority 110; ct state established,related accept; \
         meta iif 0 accept; meta nfproto != {family} accept; ct status snat,dnat accept; {} {} \
         fib saddr type local accept; drop; }}",
        on_link(&format!("{LINK_PREFIX}*")),
        on_link(TUNNEL_LINK)
    );
    let chains: Vec<String> = forged.into_iter().chain([chain]).collect();
    KeptTable::new(&format!("blixard_forwarding_{family}"), &chains)
}
