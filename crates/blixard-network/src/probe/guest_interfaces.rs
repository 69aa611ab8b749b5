//! Finds the interfaces behind which guests with their own taps are: bridges, and taps that are on no bridge.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::Path;

use blixard_core::network::plan::LINK_PREFIX;
use blixard_core::network::probes::Uplink;

use crate::command::run;
use crate::interfaces::{self, Interfaces};

/// It exists while the kernel module `br_netfilter` is loaded.
const FILTERS_ALL: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";
/// For a bridge without a subnet. It is next to the dummy address, and also belongs to no machine.
const FALLBACK_SOURCE: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 254);

#[derive(Default)]
pub(super) struct GuestInterfaces {
    /// The interfaces that were up at the last listing, each with its ports if it is a bridge.
    layout: BTreeMap<String, Option<BTreeSet<String>>>,
    names: BTreeSet<String>,
}

impl GuestInterfaces {
    /// Starts `ip` only if an interface or a port has come or gone.
    pub(super) async fn update(&mut self, interfaces: &Interfaces) {
        let up = interfaces.iter().filter(|(name, found)| found.is_up && !name.starts_with(LINK_PREFIX));
        let layout: BTreeMap<_, _> = up.map(|(name, _)| (name.clone(), ports(name))).collect();
        if layout != self.layout
            && let Ok(listing) = run("ip -oneline link show", "").await
        {
            let names = listing.lines().filter_map(interface_of_guest);
            self.names = names.filter(|name| layout.contains_key(*name)).map(str::to_owned).collect();
            self.layout = layout;
        }
    }

    /// The bridges whose packets pass the host's firewall, each with a source that a test of the reverse path accepts there.
    pub(super) fn filtered_bridges(&self, interfaces: &Interfaces) -> Vec<(&str, Ipv4Addr)> {
        let Ok(filters_all) = std::fs::read(FILTERS_ALL) else { return Vec::new() };
        let mut bridges = Vec::new();
        for name in &self.names {
            let Some(filters_itself) = interfaces::attribute(name, "bridge/nf_call_iptables") else {
                continue;
            };
            if filters_all.starts_with(b"1") || filters_itself == "1" {
                let subnet = interfaces.get(name).and_then(|bridge| bridge.shared_subnets().next());
                bridges.push((name.as_str(), subnet.map_or(FALLBACK_SOURCE, ipnet::Ipv4Net::network)));
            }
        }
        bridges
    }

    /// The interfaces for which the host may be the router. `tc` cannot deliver a probe to one without a carrier.
    pub(super) fn routable(&self, interfaces: &Interfaces, uplink: Option<&Uplink>) -> Vec<String> {
        let Some(uplink) = uplink else { return Vec::new() };
        let has_carrier = |name: &&String| interfaces.get(*name).is_some_and(|found| found.has_carrier);
        self.names.iter().filter(|name| **name != uplink.interface).filter(has_carrier).cloned().collect()
    }
}

/// `None` unless the interface is a bridge.
fn ports(interface: &str) -> Option<BTreeSet<String>> {
    let entries = std::fs::read_dir(Path::new(interfaces::DIRECTORY).join(interface).join("brif")).ok()?;
    Some(entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
}

/// The link's bridge, or else the link itself, if it is a marked tap or leads to a VM's namespace.
///
/// The JSON output lacks the namespace's name.
fn interface_of_guest(line: &str) -> Option<&str> {
    if !line.contains(" alias blixard:") && !line.contains(" link-netns blixard-") {
        return None;
    }
    let mut words = line.split_whitespace();
    let link = words.nth(1)?.split(['@', ':']).next()?;
    Some(words.skip_while(|word| *word != "master").nth(1).unwrap_or(link))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(master: &str, end: &str) -> String {
        format!("7: port@if2: <UP> mtu 1500 {master} state UP\\    link/ether 02:00:00:00:00:07{end}")
    }

    #[test]
    fn guest_is_behind_its_bridge_or_its_link() {
        for mark in [" link-netns blixard-default.web", "\\    alias blixard:default/web"] {
            assert_eq!(interface_of_guest(&line("master br0", mark)), Some("br0"));
            assert_eq!(interface_of_guest(&line("", mark)), Some("port"));
        }
    }

    #[test]
    fn containers_and_probes_are_not_guests() {
        assert_eq!(interface_of_guest(&line("master br0", " link-netnsid 3")), None);
    }
}
