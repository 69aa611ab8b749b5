//! The host settings that a flake's VMs need and no host has, as lines to paste.
//!
//! It reads specs as JSON, so that one dry run also covers the VMs that have other problems.

mod nesting;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use blixard_model::HostSettings;
use blixard_model::definition::{is_pci_address, is_plain_directory};
use serde_json::{Map, Value};

use self::nesting::Nesting;
use crate::model::{ClusterState, DirectoryUse, NodeFacts};

fn quoted(text: &str) -> String {
    format!("{text:?}").replace('$', "\\$")
}

fn items<'a>(spec: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    spec.get(key).and_then(Value::as_array).into_iter().flatten()
}

fn text<'a>(item: &'a Value, key: &str) -> &'a str {
    item.get(key).and_then(Value::as_str).unwrap_or_default()
}

fn is_written(share: &Value) -> bool {
    share.get("readOnly") != Some(&Value::Bool(true))
}

/// The setting replaces the list, so it repeats the accounts that hosts have.
fn accounts(hosts: &[HostSettings], specs: &[Value]) -> Option<String> {
    let listed = hosts.iter().flat_map(|host| &host.accounts);
    let known: BTreeSet<_> = listed.map(|account| (account.user.as_str(), account.group.as_str())).collect();
    let named = specs.iter().filter_map(|spec| spec.get("account").filter(|account| account.is_object()));
    let wanted: BTreeSet<_> = named.map(|account| (text(account, "user"), text(account, "group"))).collect();
    let all = wanted
        .union(&known)
        .map(|(user, group)| format!("{{ user = {}; group = {}; }}", quoted(user), quoted(group)));
    (!wanted.is_subset(&known)).then(|| format!("[ {} ]", all.collect::<Vec<_>>().join(" ")))
}

/// Only the user knows the names of the host's interfaces.
fn links(hosts: &[HostSettings], specs: &[Value]) -> BTreeSet<String> {
    let wanted =
        specs.iter().filter_map(|spec| spec.pointer("/network/lans")?.as_object()).flat_map(Map::keys);
    let lans = wanted.filter(|name| !hosts.iter().any(|host| host.lans.contains_key(*name)));
    let mut interfaces = specs.iter().flat_map(|spec| items(spec, "interfaces"));
    let has_loose_tap =
        interfaces.any(|interface| text(interface, "kind") == "tap" && text(interface, "bridge").is_empty());
    let bridge = (has_loose_tap && hosts.iter().all(|host| host.bridge.is_none())).then(|| {
        "  # Unless the host attaches or routes the taps itself:\n  # services.blixard.settings.host.bridge = \"BRIDGE\";".to_owned()
    });
    lans.map(|name| format!("  services.blixard.settings.network.lans.{} = \"INTERFACE\";", quoted(name)))
        .chain(bridge)
        .collect()
}

/// `None` if nothing is missing.
pub fn missing(state: &ClusterState, specs: &[Value]) -> Option<String> {
    let hosts = || state.nodes.values().filter_map(|node| Some(&node.session.as_ref()?.facts));
    let settings: Vec<_> = hosts().map(NodeFacts::settings).collect();
    let mut lines = links(&settings, specs);
    let mut values = BTreeMap::new();
    let mut lists = BTreeMap::<_, BTreeSet<_>>::new();
    let shares = || specs.iter().flat_map(|spec| items(spec, "shares"));
    let written = shares().filter(|share| is_written(share)).map(|share| text(share, "source"));
    let nesting =
        Nesting::new(&hosts().collect::<Vec<_>>(), written.filter(|source| is_plain_directory(source)));
    for share in shares() {
        let source = text(share, "source");
        let writes = is_written(share);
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
        } else if let Some(conflict) = nesting.conflict(source) {
            lines.insert(conflict);
        } else {
            let value: &mut String =
                values.entry(format!("shared_directories.{}.writable", quoted(source))).or_default();
            *value = (writes || value == "true").to_string();
        }
    }
    for volume in specs.iter().flat_map(|spec| items(spec, "volumes")) {
        let name = text(volume, "name");
        let image = text(volume, "image");
        if text(volume, "kind") == "shared" {
            if !hosts().flat_map(|host| host.shared.keys()).any(|shared| shared.as_str() == name) {
                let path =
                    if is_plain_directory(image) { image.to_owned() } else { format!("/PATH/TO/{image}") };
                if let Some(conflict) = nesting.conflict(&path) {
                    lines.insert(conflict);
                } else {
                    values.insert(format!("shared_volumes.{}.path", quoted(name)), quoted(&path));
                }
            }
        } else if let Some((dir, _)) = image.rsplit_once('/')
            && is_plain_directory(image)
            && !hosts().any(|host| host.policy.sharing.allows_image(image))
        {
            let dir = if dir.is_empty() { "/" } else { dir };
            if let Some(conflict) = nesting.conflict(dir) {
                lines.insert(conflict);
            } else {
                lists.entry("image_directories").or_default().insert(quoted(dir));
            }
        }
    }
    for device in specs.iter().flat_map(|spec| items(spec, "devices")).filter_map(Value::as_str) {
        if is_pci_address(device) && !hosts().any(|host| host.policy.devices.contains(device)) {
            lists.entry("devices").or_default().insert(quoted(device));
        }
    }
    values.extend(accounts(&settings, specs).map(|list| ("accounts".to_owned(), list)));
    for (key, items) in lists {
        values.insert(key.to_owned(), format!("[ {} ]", Vec::from_iter(items).join(" ")));
    }
    lines.extend(
        values.iter().map(|(key, value)| format!("  services.blixard.settings.host.{key} = {value};")),
    );
    (!lines.is_empty()).then(|| {
        format!("no host has these settings, which the VMs need:\n{}", Vec::from_iter(lines).join("\n"))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixture::{Cluster, facts, session};

    fn suggestions(listed: &[(&str, DirectoryUse)], spec: Value) -> String {
        let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
        let mut facts = facts(1000);
        for (path, allowed) in listed {
            facts.policy.sharing.directories.insert((*path).to_owned(), *allowed);
        }
        cluster.ok(session(1, 2, facts));
        missing(&cluster.state, &[spec]).unwrap_or_default()
    }

    #[test]
    fn paths_inside_a_writable_share_get_no_setting() {
        let shares = json!([{ "source": "/srv/work" }, { "source": "/srv/work/keys", "readOnly": true }]);
        let text =
            suggestions(&[], json!({ "shares": shares, "volumes": [{ "image": "/srv/work/disks/a.img" }] }));
        let settings: Vec<_> = text.lines().filter(|line| line.ends_with(';')).collect();
        assert_eq!(
            settings,
            [r#"  services.blixard.settings.host.shared_directories."/srv/work".writable = true;"#]
        );
        assert!(text.contains(r#"# "/srv/work/keys" is inside the writable share "/srv/work""#), "{text}");
    }

    #[test]
    fn paths_that_overlap_blixards_get_no_setting() {
        for source in ["/etc", "/var/lib/blixard/x"] {
            let text = suggestions(&[], json!({ "shares": [{ "source": source, "readOnly": true }] }));
            assert!(text.ends_with("use another path."), "{text}");
        }
    }

    #[test]
    fn listed_directories_conflict_in_both_directions() {
        for (listed, source) in [("/srv", "/srv/work"), ("/srv/work", "/srv"), ("/srv/work/", "/srv")] {
            let text =
                suggestions(&[(listed, DirectoryUse::Write)], json!({ "shares": [{ "source": source }] }));
            assert!(text.ends_with("make that share `readOnly`."), "{listed} and {source}: {text}");
        }
    }
}
