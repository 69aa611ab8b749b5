//! The keys `network.lans` and `network.ipv6`.
//!
//! Hosts need them, and the released types cannot gain a field. So a [`Spec`] stores them as labels.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use super::parse::{is_mac, range, read, rule_broken};
use super::switch::{LABEL_BOOT, LABEL_SWITCH};
use super::{Spec, SpecError};

/// Followed by a LAN's name. A host's label has its interface, and a VM's has its own MAC address or `auto`.
pub const LABEL_LANS: &str = "blixard/lan.";
const LABEL_IPV6: &str = "blixard/ipv6";
const AUTO: &str = "auto";
const LANS_MAX: u64 = 8;
/// What [`is_lan_name`] accepts.
pub const LAN_NAME_RULE: &str = "a LAN's name has 1 to 11 lower-case letters, digits or `-`";

#[derive(Deserialize)]
struct Written {
    network: Option<WrittenNetwork>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct WrittenNetwork {
    /// The LANs that the VM is on beside the cluster network, by their names in the hosts' `network.lans`. The guest has the
    /// interface `lan-NAME` for each.
    lans: BTreeMap<String, Lan>,
    /// Whether the VM can open IPv6 connections through its host, under the same `egress`.
    ipv6: bool,
}

/// A VM's interface on a LAN.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct Lan {
    /// The MAC address on the LAN. By default, the cluster chooses a stable one.
    mac: Option<String>,
}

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

/// Removes the keys from a written spec, and returns their labels.
pub(super) fn take_labels(json: &mut Value) -> Result<Vec<(String, String)>, SpecError> {
    if !json.get("network").is_some_and(Value::is_object) {
        return Ok(Vec::new());
    }
    let WrittenNetwork { lans, ipv6 } = read::<Written>(json)?.network.unwrap_or_default();
    if let Some(Value::Object(network)) = json.get_mut("network") {
        network.retain(|key, _| key != "lans" && key != "ipv6");
    }
    let lans = lans
        .into_iter()
        .map(|(name, Lan { mac })| (format!("{LABEL_LANS}{name}"), mac.unwrap_or_else(|| AUTO.to_owned())));
    Ok(lans.chain(ipv6.then(|| (LABEL_IPV6.to_owned(), true.to_string()))).collect())
}

pub(super) fn extend_schema(root: &mut Value) {
    let written = schemars::schema_for!(WrittenNetwork).to_value();
    for (from, to) in [("/properties", "/$defs/Network/properties"), ("/$defs", "/$defs")] {
        if let (Some(Value::Object(keys)), Some(Value::Object(object))) =
            (written.pointer(from), root.pointer_mut(to))
        {
            object.extend(keys.clone());
        }
    }
}
