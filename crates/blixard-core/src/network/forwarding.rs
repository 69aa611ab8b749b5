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

#[must_use]
pub fn table(family: Family) -> KeptTable {
    let family = match family {
        Family::Ipv4 => "ipv4",
        Family::Ipv6 => "ipv6",
    };
    let on_link = |link: &str| format!("iifname \"{link}\" accept; oifname \"{link}\" accept;");
    // The host's own packets, and those that a bridge passes on, have no input interface here.
    let chain = format!(
        "chain forwarded {{ type filter hook postrouting priority 110; ct state established,related accept; \
         meta iif 0 accept; meta nfproto != {family} accept; ct status snat,dnat accept; {} {} drop; }}",
        on_link(&format!("{LINK_PREFIX}*")),
        on_link(TUNNEL_LINK)
    );
    KeptTable::new(&format!("blixard_forwarding_{family}"), &[chain])
}
