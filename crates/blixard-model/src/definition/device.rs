//! A VM's network interfaces and PCI devices.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::input::{duplicate, rule_broken};
use super::{Definition, SpecError};

/// A network interface of a VM. Its settings are fixed when the VM is built.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Interface {
    /// How the interface is attached to the host.
    pub kind: InterfaceKind,
    /// The interface name on the host, at most 15 bytes.
    #[schemars(length(min = 1, max = 15))]
    pub id: String,
    /// The MAC address in the guest, such as `02:00:00:00:00:01`.
    #[schemars(regex(pattern = r"^([0-9a-f]{2}:){5}[0-9a-f]{2}$"))]
    pub mac: String,
    /// The bridge to attach the interface to. By default, the bridge in the host's configuration.
    #[serde(default)]
    pub bridge: Option<String>,
    /// Whether to create the tap interface with multiple queues. This is required if the hypervisor opens one queue per
    /// vCPU.
    #[serde(default)]
    pub multi_queue: bool,
    /// The host's interface and the mode of a macvtap. Only for the kind `macvtap`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub macvtap: Option<Macvtap>,
}

/// How a macvtap is attached to an interface of the host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Macvtap {
    /// The host's interface, such as `eno1`.
    #[schemars(length(min = 1, max = 15))]
    pub link: String,
    /// Which other macvtaps on that interface the guest can reach.
    pub mode: MacvtapMode,
}

/// The mode of a macvtap. See ip-link(8).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "each is the kernel's name of a mode")]
pub enum MacvtapMode {
    Private,
    Vepa,
    Bridge,
    Passthru,
    Source,
}

impl MacvtapMode {
    /// The name that `ip` and the spec use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Private => "private",
            Self::Vepa => "vepa",
            Self::Bridge => "bridge",
            Self::Passthru => "passthru",
            Self::Source => "source",
        }
    }
}

impl Definition {
    pub(super) fn check_interfaces(&self) -> Result<(), SpecError> {
        let (mut seen, mut macs) = (BTreeSet::new(), BTreeSet::new());
        for (at, interface) in self.interfaces.iter().enumerate() {
            let id = &interface.id;
            if !is_interface_name(id) {
                return rule_broken(format!("interfaces[{at}].id"), id, INTERFACE_RULE);
            }
            if !is_mac(&interface.mac) {
                let rule = "expected a unicast address as in 02:00:00:00:00:01";
                return rule_broken(format!("interfaces[{at}].mac"), &interface.mac, rule);
            }
            if interface.kind != InterfaceKind::User && !seen.insert(id) {
                return duplicate(format!("interfaces[{at}].id"), id);
            }
            if !macs.insert(interface.mac.to_ascii_lowercase()) {
                return duplicate(format!("interfaces[{at}].mac"), &interface.mac);
            }
            if let Some(bridge) = &interface.bridge
                && !is_interface_name(bridge)
            {
                return rule_broken(format!("interfaces[{at}].bridge"), bridge, INTERFACE_RULE);
            }
            if let Some(macvtap) = &interface.macvtap {
                let key = format!("interfaces[{at}].macvtap.link");
                if interface.kind != InterfaceKind::Macvtap {
                    return rule_broken(
                        key,
                        &macvtap.link,
                        "only an interface of the kind `macvtap` has a link",
                    );
                }
                if !is_interface_name(&macvtap.link) {
                    return rule_broken(key, &macvtap.link, INTERFACE_RULE);
                }
            }
        }
        Ok(())
    }

    /// Whether the spec has the key `interfaces.*.macvtap`, which older releases cannot read.
    pub fn has_macvtap(&self) -> bool {
        self.interfaces.iter().any(|interface| interface.macvtap.is_some())
    }
}

/// How an interface is attached to the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum InterfaceKind {
    /// A tap interface that the host creates.
    Tap,
    /// A macvtap on an interface of the host, for plain microvm.nix guests.
    Macvtap,
    /// User-mode networking inside the hypervisor. It needs no setup on the host.
    User,
}

/// Whether `text` is a PCI address in the kernel's format (domain, bus, device and function), such as `0000:01:00.0`.
pub fn is_pci_address(text: &str) -> bool {
    let shape = |letter| if matches!(letter, '0'..='9' | 'a'..='f') { '0' } else { letter };
    text.chars().map(shape).eq("0000:00:00.0".chars())
}

/// Validates the PCI device addresses of a spec.
pub(super) fn check(devices: &[String]) -> Result<(), SpecError> {
    for (at, device) in devices.iter().enumerate() {
        if !is_pci_address(device) {
            let rule = "expected a PCI address such as 0000:01:00.0 (for a USB device, pass through its \
                 controller)";
            return rule_broken(format!("devices[{at}]"), device, rule);
        }
        if devices.iter().take(at).any(|other| other == device) {
            return duplicate(format!("devices[{at}]"), device);
        }
    }
    Ok(())
}

const INTERFACE_RULE: &str = "an interface name has 1 to 15 letters, digits, `-`, `_` or `.`";

fn is_interface_name(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=15).contains(&text.len()) && text.bytes().all(plain) && !text.starts_with(['-', '.'])
}

pub(super) fn is_mac(text: &str) -> bool {
    let mut parts = text.split(':');
    let all_bytes = parts.clone().all(|part| part.len() == 2 && u8::from_str_radix(part, 16).is_ok());
    let unicast =
        parts.next().and_then(|first| u8::from_str_radix(first, 16).ok()).is_some_and(|byte| byte & 1 == 0);
    all_bytes && unicast && text.len() == 17 && !text.contains('+')
}
