//! Reads the traffic of guests from the counters of their taps and macvtaps.

use std::collections::BTreeMap;
use std::path::Path;

use blixard_core::host::attach::namespace_name;
use blixard_model::VmId;
use blixard_model::network::GUEST_TAP;

use super::cgroup::Cgroup;
use super::{column, text};
use crate::tap::link::owner;

/// Byte counters.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Traffic {
    pub(super) received: u64,
    pub(super) sent: u64,
}

impl Traffic {
    /// A tap receives the frames that its guest sends.
    const fn reversed(self) -> Self {
        Self { received: self.sent, sent: self.received }
    }
}

/// The traffic of the guests whose interfaces are in the host's network namespace.
pub(super) fn of_taps(root: &Path) -> BTreeMap<VmId, Traffic> {
    let mut guests: BTreeMap<VmId, Traffic> = BTreeMap::new();
    for (name, counters) in interfaces(&text(&root.join("proc/net/dev")).unwrap_or_default()) {
        let link = root.join("sys/class/net").join(name);
        let Some(vm) = text(&link.join("ifalias")).ok().and_then(|alias| owner(alias.trim_end())) else {
            continue;
        };
        // A macvtap has no `tun_flags`, and counts in the guest's directions.
        let traffic = if link.join("tun_flags").exists() { counters.reversed() } else { counters };
        let sum = guests.entry(vm).or_default();
        sum.received += traffic.received;
        sum.sent += traffic.sent;
    }
    guests
}

/// The traffic of a guest that has its own network namespace, on the cluster network or the LAN.
pub(super) fn of_namespace(root: &Path, vm: &VmId, unit: &Cgroup<'_>) -> Option<Traffic> {
    if !root.join("run/netns").join(namespace_name(vm)).exists() {
        return None;
    }
    unit.processes().find_map(|process| {
        let table = text(&process.join("net/dev")).ok()?;
        interfaces(&table).find(|(name, _)| *name == GUEST_TAP).map(|(_, counters)| counters.reversed())
    })
}

/// Parses `/proc/net/dev`.
fn interfaces(table: &str) -> impl Iterator<Item = (&str, Traffic)> {
    table.lines().filter_map(|line| {
        let (name, counters) = line.split_once(':')?;
        Some((name.trim_start(), Traffic { received: column(counters, 0)?, sent: column(counters, 8)? }))
    })
}
