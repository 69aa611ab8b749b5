//! The optional settings of a VM or a host, as the names and values of fields.

use blixard_model::definition::UpdateStrategy;
use blixard_model::{Definition, HostSettings};

use super::one_line;

fn field(name: &'static str, values: impl IntoIterator<Item = String>) -> Option<(&'static str, String)> {
    let values = Vec::from_iter(values);
    (!values.is_empty()).then(|| (name, one_line(&values.join(", "))))
}

/// A VM's LANs, IPv6 and switching, if it has them.
pub fn vm_settings(definition: &Definition) -> Vec<(&'static str, String)> {
    let network = definition.network.as_ref();
    let lans = network.into_iter().flat_map(|network| &network.lans).map(|(name, lan)| match &lan.mac {
        Some(mac) => format!("{name} ({mac})"),
        None => name.clone(),
    });
    let ipv6 = network.is_some_and(|network| network.ipv6).then(|| "outbound".to_owned());
    let strategy = (definition.update.strategy == UpdateStrategy::Switch).then(|| "switch".to_owned());
    [field("LANs", lans), field("IPv6", ipv6), field("Strategy", strategy)].into_iter().flatten().collect()
}

/// A host's LANs and its bridge, if it has them.
pub fn host_settings(settings: &HostSettings) -> Vec<(&'static str, String)> {
    let named = settings.lans.iter().map(|(name, interface)| format!("{name} ({interface})"));
    let lans = settings.lan.iter().cloned().chain(named);
    [field("LANs", lans), field("Bridge", settings.bridge.clone())].into_iter().flatten().collect()
}
