//! Finds the bridges that have guests, and whose packets pass the host's firewall.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::Path;

use crate::command::run;
use crate::interfaces::{self, Interfaces};

/// It exists while the kernel module `br_netfilter` is loaded.
const FILTERS_ALL: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";
/// For a bridge without a subnet. It is next to the dummy address, and also belongs to no machine.
const FALLBACK_SOURCE: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 254);

#[derive(Default)]
pub(super) struct Bridges(BTreeMap<String, Bridge>);

struct Bridge {
    ports: BTreeSet<String>,
    has_guests: bool,
}

impl Bridges {
    /// Returns each bridge with a source address that a test of the reverse path accepts there.
    pub(super) async fn find(&mut self, interfaces: &Interfaces) -> Vec<(String, Ipv4Addr)> {
        let mut known = std::mem::take(&mut self.0);
        let Ok(filters_all) = std::fs::read(FILTERS_ALL) else { return Vec::new() };
        let mut found = Vec::new();
        for (name, interface) in interfaces.iter().filter(|(_, interface)| interface.is_up) {
            let Some(ports) = ports(name) else { continue };
            let filters_itself =
                interfaces::attribute(name, "bridge/nf_call_iptables").is_some_and(|on| on == "1");
            if !filters_all.starts_with(b"1") && !filters_itself {
                continue;
            }
            let bridge = match known.remove(name) {
                Some(bridge) if bridge.ports == ports => bridge,
                _ => {
                    let Ok(listing) = run(&format!("ip link show master {name}"), "").await else { continue };
                    Bridge { ports, has_guests: lists_a_guest(&listing) }
                }
            };
            if bridge.has_guests {
                let subnet = interface.subnets.iter().find(|subnet| subnet.prefix_len() < 31);
                found.push((name.clone(), subnet.map_or(FALLBACK_SOURCE, ipnet::Ipv4Net::network)));
            }
            self.0.insert(name.clone(), bridge);
        }
        found
    }
}

/// `None` unless the interface is a bridge.
fn ports(interface: &str) -> Option<BTreeSet<String>> {
    let entries = std::fs::read_dir(Path::new(interfaces::DIRECTORY).join(interface).join("brif")).ok()?;
    Some(entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
}

/// A guest's port is a marked tap, or leads to its VM's namespace. The JSON output lacks the namespace's name.
fn lists_a_guest(listing: &str) -> bool {
    listing.contains(" alias blixard:") || listing.contains(" link-netns blixard-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_and_probes_are_not_guests() {
        let port = |rest| format!("7: port@if2: <UP> master br0\n    link/ether 02:00:00:00:00:07{rest}\n");
        assert!(lists_a_guest(&port(" link-netns blixard-default.web")));
        assert!(lists_a_guest(&port("\n    alias blixard:default/web")));
        assert!(!lists_a_guest(&port(" link-netnsid 3")));
    }
}
