//! The concepts that a spec stores among its labels.
//!
//! | written by | labels |
//! |---|---|
//! | guest modules and the evaluator | the [`RunnerFacts`] |
//! | the codec | `update.strategy = "switch"`, `network.ipv6` and `network.lans` |
//! | servers | the uses of `deploy --restart`, a host's [`SwitchOrder`], and its order to stop for a snapshot |

use std::collections::BTreeMap;

use crate::Spec;
use crate::spec::{LABEL_BOOT, LABEL_LANS};
use blixard_types::VolumeName;
use serde_json::Value;

use crate::definition::{Definition, IgnoredKey, RunnerFacts, UpdateStrategy};

type Labels = BTreeMap<String, String>;

/// Blixard reserves the labels that begin with this.
pub const PREFIX: &str = "blixard/";
const SWITCH: &str = "blixard/switch";
const IPV6: &str = "blixard/ipv6";
const CPU: &str = "blixard/cpu";
const NO_QMP: &str = "blixard/no-qmp";
const DECLARED_IN: &str = "blixard/declared-in";
const OVERLAYS: &str = "blixard/overlays";
const GROWING_VOLUME: &str = "blixard/growing-volume";
const DISPOSABLE: &str = "blixard/disposable";
const AWAITS_SNAPSHOT: &str = "blixard/awaits-snapshot";
const RESTARTS: &str = "blixard/boot.restarts";
const BOOT_KEY: &str = "blixard/boot-key";
const PROVEN: &str = "blixard/switch-proven";
const TRUE: &str = "true";
/// The value for a LAN on which the cluster chooses the MAC address.
const AUTO: &str = "auto";

const REMOVE: &str = "Blixard sets this label itself, so remove it";

/// Whether a VM's label encodes something. Text output hides such labels, and JSON keeps them.
pub fn is_reserved(key: &str) -> bool {
    [SWITCH, IPV6, CPU, NO_QMP, DECLARED_IN, BOOT_KEY, PROVEN].contains(&key)
        || [OVERLAYS, GROWING_VOLUME, DISPOSABLE, AWAITS_SNAPSHOT].contains(&key)
        || key.starts_with(LABEL_LANS)
        || key.starts_with(LABEL_BOOT)
}

/// The labels of a stored spec that its user has written. Release 0.3.0 also stored reserved ones, and removing such a label
/// can restart the guest, so a plan must show it.
pub(super) fn of_user(spec: &Spec) -> Labels {
    let mut labels = spec.labels.clone();
    labels.retain(|key, value| match key.as_str() {
        SWITCH | IPV6 | NO_QMP => value != TRUE,
        BOOT_KEY | PROVEN => true,
        key if key.starts_with(LABEL_BOOT) => !spec.switches(),
        key => !is_reserved(key),
    });
    labels
}

/// Moves the labels that a guest module writes into the runner's facts, and ignores the other reserved ones.
pub(crate) fn take_reserved(definition: &mut Definition) {
    let switches = definition.update.strategy == UpdateStrategy::Switch;
    let mut accepted = Labels::new();
    for (key, value) in definition.labels.extract_if(.., |key, _| is_reserved(key)) {
        let is_fact = match key.as_str() {
            CPU => definition.live_migration && is_cpu_model(&value),
            NO_QMP | OVERLAYS => value == TRUE,
            DECLARED_IN | DISPOSABLE => !value.is_empty(),
            GROWING_VOLUME => value.parse::<VolumeName>().is_ok(),
            key => switches && boot_part(key).is_some(),
        };
        if is_fact {
            accepted.insert(key, value);
        } else {
            definition.ignored.push(ignored(&key));
        }
    }
    definition.runner = runner_facts(&accepted);
}

/// Ignores [`RunnerFacts::declared_in`], for a VM that the evaluator has not found in `nixosConfigurations`.
pub fn ignore_declaring_host(definition: &mut Definition) {
    if definition.runner.declared_in.take().is_some() {
        definition.ignored.push(ignored(DECLARED_IN));
    }
}

/// [`RunnerFacts::declared_in`] of a written definition, which may be invalid.
pub fn declaring_host(written: &Value) -> Option<&str> {
    written.get("labels")?.get(DECLARED_IN)?.as_str().filter(|host| !host.is_empty())
}

fn ignored(key: &str) -> IgnoredKey {
    let remedy = match key {
        SWITCH => "remove it, and use `update.strategy`",
        IPV6 => "remove it, and use `network.ipv6`",
        CPU => "remove it, and use `microvm.cpu`",
        RESTARTS => "remove it, and use `blixard deploy --restart`",
        _ if key.starts_with(LABEL_LANS) => "remove it, and use `network.lans`",
        _ => REMOVE,
    };
    IgnoredKey { key: format!("labels.{key:?}"), remedy }
}

/// Whether QEMU may have a model of this name that does not depend on the host.
fn is_cpu_model(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    name.len() >= 3
        && name.bytes().all(is_plain)
        && !["host", "max", TRUE, "false", "yes", "off", "none"].contains(&name)
}

fn boot_part(key: &str) -> Option<&str> {
    if key == RESTARTS { None } else { key.strip_prefix(LABEL_BOOT) }
}

fn runner_facts(labels: &Labels) -> RunnerFacts {
    let boot_parts = labels.iter().filter_map(|(key, hash)| Some((boot_part(key)?.to_owned(), hash.clone())));
    RunnerFacts {
        portable_cpu: labels.get(CPU).cloned(),
        lacks_qmp: labels.contains_key(NO_QMP),
        declared_in: labels.get(DECLARED_IN).cloned(),
        opens_overlays: labels.contains_key(OVERLAYS),
        growing_volume: labels.get(GROWING_VOLUME).and_then(|name| name.parse().ok()),
        disposable: labels
            .get(DISPOSABLE)
            .map_or_default(|paths| paths.split(':').map(str::to_owned).collect()),
        boot_parts: boot_parts.collect(),
    }
}

fn flag(key: &str, is_set: bool) -> Option<(String, String)> {
    is_set.then(|| (key.to_owned(), TRUE.to_owned()))
}

/// The user's labels and the runner's facts.
pub(super) fn written(definition: &Definition) -> Labels {
    let RunnerFacts {
        portable_cpu,
        lacks_qmp,
        declared_in,
        opens_overlays,
        growing_volume,
        disposable,
        boot_parts,
    } = definition.runner.clone();
    let mut labels = definition.labels.clone();
    labels.extend(portable_cpu.map(|model| (CPU.to_owned(), model)));
    labels.extend(flag(NO_QMP, lacks_qmp));
    labels.extend(declared_in.map(|host| (DECLARED_IN.to_owned(), host)));
    labels.extend(flag(OVERLAYS, opens_overlays));
    labels.extend(growing_volume.map(|name| (GROWING_VOLUME.to_owned(), name.to_string())));
    if !disposable.is_empty() {
        labels.insert(DISPOSABLE.to_owned(), disposable.join(":"));
    }
    labels.extend(boot_parts.into_iter().map(|(part, hash)| (format!("{LABEL_BOOT}{part}"), hash)));
    labels
}

/// The labels of the definition's spec.
pub(super) fn stored(definition: &Definition) -> Labels {
    let mut labels = written(definition);
    labels.extend(flag(SWITCH, definition.update.strategy == UpdateStrategy::Switch));
    if let Some(network) = &definition.network {
        labels.extend(flag(IPV6, network.ipv6));
        for (name, lan) in &network.lans {
            labels.insert(format!("{LABEL_LANS}{name}"), lan.mac.as_deref().unwrap_or(AUTO).to_owned());
        }
    }
    labels
}

/// What a server tells a host about switching to a generation. Only a host's copy of a spec has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SwitchOrder {
    /// A guest can switch between generations that have the same key.
    pub boot_key: String,
    pub may_switch: bool,
    /// Whether the generation has been healthy. A host learns that only with `may_switch`.
    pub is_proven: bool,
}

/// Typed access to the concepts in the labels of a stored spec.
pub trait SpecLabels {
    fn runner_facts(&self) -> RunnerFacts;

    /// How often `deploy --restart` was used. Each deployment copies the number from the VM's current spec.
    fn forced_restarts(&self) -> u64;

    fn set_forced_restarts(&mut self, count: u64);

    fn switch_order(&self) -> Option<SwitchOrder>;

    fn set_switch_order(&mut self, order: Option<SwitchOrder>);

    /// Whether the host must fetch this generation, and then end the VM's placement instead of starting it. Only a host's
    /// copy of a spec says so.
    fn awaits_snapshot(&self) -> bool;

    fn set_awaits_snapshot(&mut self, awaits: bool);

    fn set_lan_mac(&mut self, lan: &str, mac: String);

    /// Removes the labels that do not affect the guest, and lets the cluster choose the MAC address on each LAN.
    fn clear_labels_and_lan_macs(&mut self);
}

impl SpecLabels for Spec {
    fn runner_facts(&self) -> RunnerFacts {
        runner_facts(&self.labels)
    }

    fn forced_restarts(&self) -> u64 {
        self.labels.get(RESTARTS).and_then(|count| count.parse().ok()).unwrap_or(0)
    }

    fn set_forced_restarts(&mut self, count: u64) {
        self.labels.insert(RESTARTS.to_owned(), count.to_string());
    }

    fn switch_order(&self) -> Option<SwitchOrder> {
        let boot_key = self.labels.get(BOOT_KEY)?.clone();
        let proven = self.labels.get(PROVEN);
        Some(SwitchOrder {
            boot_key,
            may_switch: proven.is_some(),
            is_proven: proven.is_some_and(|value| value == TRUE),
        })
    }

    fn set_switch_order(&mut self, order: Option<SwitchOrder>) {
        self.labels.retain(|key, _| key != BOOT_KEY && key != PROVEN);
        let Some(SwitchOrder { boot_key, may_switch, is_proven }) = order else { return };
        self.labels.insert(BOOT_KEY.to_owned(), boot_key);
        if may_switch {
            self.labels.insert(PROVEN.to_owned(), is_proven.to_string());
        }
    }

    fn awaits_snapshot(&self) -> bool {
        self.labels.contains_key(AWAITS_SNAPSHOT)
    }

    fn set_awaits_snapshot(&mut self, awaits: bool) {
        self.labels.remove(AWAITS_SNAPSHOT);
        self.labels.extend(flag(AWAITS_SNAPSHOT, awaits));
    }

    fn set_lan_mac(&mut self, lan: &str, mac: String) {
        self.labels.insert(format!("{LABEL_LANS}{lan}"), mac);
    }

    fn clear_labels_and_lan_macs(&mut self) {
        self.clear_labels();
        // `apply` stores the result, so this must match by the value, as released versions do.
        for mac in self.labels.values_mut().filter(|value| value.contains(':')) {
            AUTO.clone_into(mac);
        }
    }
}
