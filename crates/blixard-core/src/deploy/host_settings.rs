//! The host settings that a flake's VMs need and no host has, as lines to paste.
//!
//! It reads specs as JSON, so that one dry run also covers the VMs that have other problems.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use blixard_types::spec::{is_pci_address, is_plain_directory};
use serde_json::Value;

use crate::model::{ClusterState, DirectoryUse};

fn quoted(text: &str) -> String {
    format!("{text:?}").replace('$', "\\$")
}

fn items<'a>(spec: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    spec.get(key).and_then(Value::as_array).into_iter().flatten()
}

fn text<'a>(item: &'a Value, key: &str) -> &'a str {
    item.get(key).and_then(Value::as_str).unwrap_or_default()
}

/// `None` if nothing is missing.
#[must_use]
pub fn missing(state: &ClusterState, specs: &[Value]) -> Option<String> {
    let hosts = || state.nodes.values().filter_map(|node| Some(&node.session.as_ref()?.facts));
    let mut lines = BTreeSet::new();
    let (mut values, mut lists) = (BTreeMap::new(), BTreeMap::<_, BTreeSet<_>>::new());
    for share in specs.iter().flat_map(|spec| items(spec, "shares")) {
        let (source, writes) = (text(share, "source"), share.get("readOnly") != Some(&Value::Bool(true)));
        let wanted = if writes { DirectoryUse::Write } else { DirectoryUse::Read };
        let is_listed = hosts().any(|host| host.policy.sharing.directories.get(source) >= Some(&wanted));
        if is_listed || !is_plain_directory(source) || source == "/nix/store" {
            continue;
        }
        if Path::new(source).starts_with("/nix/store") {
            lines.insert(format!(
                "  # The share {} is inside the Nix store; use `environment.etc` or a secret.",
                quoted(source)
            ));
        } else {
            let value: &mut String =
                values.entry(format!("shared_directories.{}.writable", quoted(source))).or_default();
            *value = (writes || value == "true").to_string();
        }
    }
    for volume in specs.iter().flat_map(|spec| items(spec, "volumes")) {
        let (name, image) = (text(volume, "name"), text(volume, "image"));
        if text(volume, "kind") == "shared" {
            if !hosts().flat_map(|host| host.shared.keys()).any(|own| own.as_str() == name) {
                let path =
                    if is_plain_directory(image) { image.to_owned() } else { format!("/PATH/TO/{image}") };
                values.insert(format!("shared_volumes.{}.path", quoted(name)), quoted(&path));
            }
        } else if let Some((dir, _)) = image.rsplit_once('/').filter(|_| is_plain_directory(image))
            && !hosts()
                .flat_map(|host| host.policy.sharing.image_directories())
                .any(|own| image.starts_with(own))
        {
            lists.entry("image_directories").or_default().insert(quoted(dir));
        }
    }
    for device in specs.iter().flat_map(|spec| items(spec, "devices")).filter_map(Value::as_str) {
        if is_pci_address(device) && !hosts().any(|host| host.policy.devices.contains(device)) {
            lists.entry("devices").or_default().insert(quoted(device));
        }
    }
    values.extend(
        lists
            .into_iter()
            .map(|(key, all)| (key.to_owned(), format!("[ {} ]", Vec::from_iter(all).join(" ")))),
    );
    lines.extend(
        values.iter().map(|(key, value)| format!("  services.blixard.settings.host.{key} = {value};")),
    );
    (!lines.is_empty()).then(|| {
        format!("no host has these settings, which the VMs need:\n{}", Vec::from_iter(lines).join("\n"))
    })
}
