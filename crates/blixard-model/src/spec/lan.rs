//! The keys `network.lans` and `network.ipv6`.
//!
//! A [`Spec`] stores them as labels.

use super::parse::{is_mac, range, rule_broken};
use super::switch::{LABEL_BOOT, LABEL_SWITCH};
use super::{Spec, SpecError};

/// Followed by a LAN's name. A host's label has its interface, and a VM's has its own MAC address or `auto`.
pub const LABEL_LANS: &str = "blixard/lan.";
const LABEL_IPV6: &str = "blixard/ipv6";
const AUTO: &str = "auto";
const LANS_MAX: u64 = 8;
/// What [`is_lan_name`] accepts.
pub const LAN_NAME_RULE: &str = "a LAN's name has 1 to 11 lower-case letters, digits or `-`";

/// Whether `lan-NAME` is a valid name for an interface.
#[must_use]
pub fn is_lan_name(name: &str) -> bool {
    (1..=11).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

impl Spec {
    /// The name of each of the VM's LANs, and its MAC address there if that is set.
    pub fn lans(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        self.labels.iter().filter_map(|(key, mac)| {
            Some((key.strip_prefix(LABEL_LANS)?, (mac != AUTO).then_some(mac.as_str())))
        })
    }

    /// Whether the VM has outbound IPv6.
    #[must_use]
    pub fn has_ipv6(&self) -> bool {
        self.labels.contains_key(LABEL_IPV6)
    }

    /// Removes the labels that do not affect the guest.
    pub fn clear_labels(&mut self) {
        self.labels.retain(|key, _| {
            [LABEL_IPV6, LABEL_SWITCH].contains(&key.as_str())
                || key.starts_with(LABEL_LANS)
                || key.starts_with(LABEL_BOOT)
        });
    }

    pub(super) fn check_lans(&self) -> Result<(), SpecError> {
        if self.has_ipv6() && !self.uses_cluster_network() {
            return rule_broken("network.ipv6".to_owned(), &true, super::network::NEEDS_CLUSTER);
        }
        range("network.lans", self.lans().count() as u64, 0..=LANS_MAX)?;
        self.lans().try_for_each(|(name, mac)| match mac {
            _ if !is_lan_name(name) => rule_broken("network.lans".to_owned(), &name, LAN_NAME_RULE),
            _ if !self.uses_cluster_network() => {
                rule_broken("network.lans".to_owned(), &name, super::network::NEEDS_CLUSTER)
            }
            Some(mac) if !is_mac(mac) => rule_broken(
                format!("network.lans.{name}.mac"),
                &mac,
                "expected a unicast address as in 02:00:00:00:00:01",
            ),
            _ => Ok(()),
        })
    }
}
