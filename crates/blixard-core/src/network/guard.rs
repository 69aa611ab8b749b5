//! The table that covers the time from a flush of the host's rules to their repair.
//!
//! A unit keeps it, so no flush removes it, also while the daemon is stopped. Its NAT chain keeps the kernel translating
//! open connections. Its filters drop each new connection of a guest that the host's other tables have not seen.

use super::kept_table::KeptTable;
use super::plan::{LINK_PREFIX, TUNNEL_LINK};

/// The priority that marks a packet between two chains of one hook. Other programs use the packet's mark, and a guest can
/// set neither.
const SEEN: &str = "\"213:213\"";

/// The first rule for new connections in the input and forward chains of the other tables.
pub(super) const MARK_NEW: &str = "ct state new jump mark_seen";

/// One rule for each direction of the guests' links and the tunnel.
fn on_links(statement: &str) -> String {
    let rules = |link: &str| format!("iifname \"{link}\" {statement}; oifname \"{link}\" {statement}; ");
    rules(&format!("{LINK_PREFIX}*")) + &rules(TUNNEL_LINK)
}

/// The chain to which [`MARK_NEW`] jumps.
pub(super) fn marking_chain() -> String {
    format!("chain mark_seen {{ {}}}\n", on_links(&format!("meta priority set {SEEN}")))
}

pub fn table() -> KeptTable {
    let filter =
        |hook| format!("chain {hook} {{ type filter hook {hook} priority -9; ct state new jump links; }}");
    let parts = [
        "chain keep_translating { type nat hook prerouting priority -99; }".to_owned(),
        format!("chain require_seen {{ meta priority {SEEN} meta priority set none accept; drop; }}"),
        format!("chain links {{ {}}}", on_links("goto require_seen")),
        filter("input"),
        filter("forward"),
    ];
    KeptTable::new("blixard_guard", &parts)
}
