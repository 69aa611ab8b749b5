//! The concepts that a spec stores among its labels.
//!
//! | written by | labels |
//! |---|---|
//! | guest modules and the evaluator | the [`RunnerFacts`] |
//! | the definition | `update.strategy = "switch"`, `network.ipv6` and `network.lans` |
//! | servers | the uses of `deploy --restart`, and a host's [`StartOrders`] |

use std::collections::BTreeMap;

use serde_json::Value;

use crate::codec::host::LABEL_LANS;
use crate::definition::{Definition, IgnoredKey, Lan, RunnerFacts, UpdateStrategy};
use crate::{StartOrders, SwitchOrder, VolumeName};

type Labels = BTreeMap<String, String>;

const SWITCH: &str = "blixard/switch";
const IPV6: &str = "blixard/ipv6";
const CPU: &str = "blixard/cpu";
const NO_QMP: &str = "blixard/no-qmp";
const DECLARED_IN: &str = "blixard/declared-in";
const OVERLAYS: &str = "blixard/overlays";
const GROWING_VOLUME: &str = "blixard/growing-volume";
const DISPOSABLE: &str = "blixard/disposable";
const AWAITS_SNAPSHOT: &str = "blixard/awaits-snapshot";
/// Followed by the name of something that only a boot can change, such as `kernel`.
const LABEL_BOOT: &str = "blixard/boot.";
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

/// Moves the labels that a guest module writes into the runner's facts, and ignores the other reserved ones.
pub(crate) fn take_reserved(definition: &mut Definition) {
    let switches = definition.switches();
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

/// The labels that stand for the typed fields of a definition.
fn of_fields(definition: &Definition) -> Labels {
    let RunnerFacts {
        portable_cpu,
        lacks_qmp,
        declared_in,
        opens_overlays,
        growing_volume,
        disposable,
        boot_parts,
    } = definition.runner.clone();
    let mut labels = Labels::new();
    labels.extend(portable_cpu.map(|model| (CPU.to_owned(), model)));
    labels.extend(flag(NO_QMP, lacks_qmp));
    labels.extend(declared_in.map(|host| (DECLARED_IN.to_owned(), host)));
    labels.extend(flag(OVERLAYS, opens_overlays));
    labels.extend(growing_volume.map(|name| (GROWING_VOLUME.to_owned(), name.to_string())));
    if !disposable.is_empty() {
        labels.insert(DISPOSABLE.to_owned(), disposable.join(":"));
    }
    labels.extend(boot_parts.into_iter().map(|(part, hash)| (format!("{LABEL_BOOT}{part}"), hash)));
    if definition.forced_restarts > 0 {
        labels.insert(RESTARTS.to_owned(), definition.forced_restarts.to_string());
    }
    labels.extend(flag(SWITCH, definition.switches()));
    labels.extend(flag(IPV6, definition.has_ipv6()));
    let lans =
        definition.lans().map(|(name, mac)| (format!("{LABEL_LANS}{name}"), mac.unwrap_or(AUTO).to_owned()));
    labels.extend(lans);
    labels
}

/// Replaces the typed fields with labels.
pub(super) fn encode(spec: &mut Definition) {
    for (key, value) in of_fields(spec) {
        spec.labels.entry(key).or_insert(value);
    }
    spec.runner = RunnerFacts::default();
    spec.forced_restarts = 0;
    spec.update.strategy = UpdateStrategy::Restart;
    if let Some(network) = &mut spec.network {
        network.ipv6 = false;
        network.lans.clear();
    }
}

/// The reverse of [`encode`]. Release 0.3.0 stored any label of a user, and `blixard/ipv6` counted whatever its value was.
/// A label that [`encode`] would not write again therefore stays a label too, and a plan shows its removal.
pub(super) fn decode(spec: &mut Definition) {
    let labels = &spec.labels;
    spec.runner = runner_facts(labels);
    if labels.contains_key(SWITCH) {
        spec.update.strategy = UpdateStrategy::Switch;
        spec.forced_restarts = labels.get(RESTARTS).and_then(|count| count.parse().ok()).unwrap_or(0);
    } else {
        spec.runner.boot_parts.clear();
    }
    if let Some(network) = &mut spec.network {
        network.ipv6 = labels.contains_key(IPV6);
        let lans = labels.iter().filter_map(|(key, mac)| Some((key.strip_prefix(LABEL_LANS)?, mac)));
        network.lans = lans
            .map(|(name, mac)| (name.to_owned(), Lan { mac: (mac != AUTO).then(|| mac.clone()) }))
            .collect();
    }
    let typed = of_fields(spec);
    spec.labels.retain(|key, value| typed.get(key) != Some(value));
}

pub(super) fn add_orders(labels: &mut Labels, orders: &StartOrders) {
    take_orders(labels);
    labels.extend(flag(AWAITS_SNAPSHOT, orders.awaits_snapshot));
    if let Some(SwitchOrder { boot_key, may_switch, is_proven }) = &orders.switch {
        labels.insert(BOOT_KEY.to_owned(), boot_key.clone());
        labels.extend(may_switch.then(|| (PROVEN.to_owned(), is_proven.to_string())));
    }
}

/// Removes the orders from the labels of a host's copy of a spec.
pub fn take_orders(labels: &mut Labels) -> StartOrders {
    let proven = labels.remove(PROVEN);
    let switch = labels.remove(BOOT_KEY).map(|boot_key| SwitchOrder {
        boot_key,
        may_switch: proven.is_some(),
        is_proven: proven.as_deref() == Some(TRUE),
    });
    StartOrders { switch, awaits_snapshot: labels.remove(AWAITS_SNAPSHOT).is_some() }
}

/// `apply` stores and compares the results of these, so they must treat the labels of release 0.3.0 as that release did.
impl Definition {
    /// Removes the labels and the runner's facts that do not affect the guest.
    pub fn clear_labels(&mut self) {
        self.labels.retain(|key, _| {
            [IPV6, SWITCH].contains(&key.as_str())
                || key.starts_with(LABEL_LANS)
                || key.starts_with(LABEL_BOOT)
        });
        self.runner =
            RunnerFacts { boot_parts: std::mem::take(&mut self.runner.boot_parts), ..RunnerFacts::default() };
    }

    /// Also lets the cluster choose the MAC address on each LAN.
    pub fn clear_labels_and_lan_macs(&mut self) {
        self.clear_labels();
        for lan in self.network.iter_mut().flat_map(|network| network.lans.values_mut()) {
            lan.mac = None;
        }
        let values = self.labels.values_mut().chain(self.runner.boot_parts.values_mut());
        for value in values.filter(|value| value.contains(':')) {
            AUTO.clone_into(value);
        }
    }
}
