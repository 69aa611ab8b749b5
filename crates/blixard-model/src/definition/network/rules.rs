//! The rules for the keys `network` and `ports`.

use std::collections::{BTreeMap, BTreeSet};

use super::{NetworkMode, Port};
use crate::definition::device::is_mac;
use crate::definition::input::{duplicate, is_file_name, range, rule_broken};
use crate::definition::{CheckTarget, Definition, InterfaceKind, PathPrefix, SpecError};
use crate::settings::SUBNETS_MAX;

/// How the names of the links begin that Blixard creates for a VM.
const OWN_LINKS: [&str; 4] = ["guest0", "outer", "lan-", "bx"];
const NEEDS_CLUSTER: &str = "this needs `network.mode = \"cluster\"`";

const LANS_MAX: u64 = 8;

/// What [`is_lan_name`] accepts.
pub const LAN_NAME_RULE: &str = "a LAN's name has 1 to 11 lower-case letters, digits or `-`";

/// Whether `lan-NAME` is a valid name for an interface.
pub fn is_lan_name(name: &str) -> bool {
    (1..=11).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

/// The most paths to which a guard can be limited.
const GUARDED_PATHS_MAX: usize = 32;

impl Definition {
    pub(in crate::definition) fn check_lans(&self) -> Result<(), SpecError> {
        if self.has_ipv6() && !self.uses_cluster_network() {
            return rule_broken("network.ipv6".to_owned(), &true, NEEDS_CLUSTER);
        }
        range("network.lans", self.lans().count() as u64, 0..=LANS_MAX)?;
        self.lans().try_for_each(|(name, mac)| match mac {
            _ if !is_lan_name(name) => rule_broken("network.lans".to_owned(), &name, LAN_NAME_RULE),
            _ if !self.uses_cluster_network() => rule_broken("network.lans".to_owned(), &name, NEEDS_CLUSTER),
            Some(mac) if !is_mac(mac) => rule_broken(
                format!("network.lans.{name}.mac"),
                &mac,
                "expected a unicast address as in 02:00:00:00:00:01",
            ),
            _ => Ok(()),
        })
    }

    pub(in crate::definition) fn check_network(&self) -> Result<(), SpecError> {
        self.check_network_mode()?;
        self.check_ports()?;
        let mut ports = self.health.targets().map(CheckTarget::own_port).enumerate();
        match ports.find_map(|(at, port)| Some((at, port?))) {
            Some((at, port)) if !self.uses_cluster_network() => {
                rule_broken(format!("health.checks[{at}].port"), &port, NEEDS_CLUSTER)
            }
            _ => Ok(()),
        }
    }

    fn check_network_mode(&self) -> Result<(), SpecError> {
        let Some(network) = &self.network else { return Ok(()) };
        if !self.uses_cluster_network()
            && let Some(tenant) = network.allow_from.first()
        {
            return rule_broken("network.allowFrom".to_owned(), tenant, NEEDS_CLUSTER);
        }
        range("network.allowTo", network.allow_to.len() as u64, 0..=SUBNETS_MAX as u64)?;
        if let Some(subnet) = network
            .allow_to
            .iter()
            .find(|subnet| network.limit().is_all() || !subnet.is_ipv4() && !self.has_ipv6())
        {
            let rule = if network.limit().is_all() {
                "this needs `network.egress = \"internet\"` or `\"none\"`"
            } else {
                "this needs `network.ipv6`"
            };
            return rule_broken("network.allowTo".to_owned(), subnet, rule);
        }
        let mode = match network.mode {
            NetworkMode::Cluster => "cluster",
            NetworkMode::Lan => "lan",
            NetworkMode::None => return Ok(()),
        };
        let rule = if self.identity.is_none() {
            "this needs the identity disk: set `blixard.vm.identity.enable = true`"
        } else if self
            .host_interfaces()
            .any(|interface| OWN_LINKS.iter().any(|prefix| interface.id.starts_with(prefix)))
        {
            "the `id` of an interface must not begin with `guest0`, `outer`, `lan-` or `bx`"
        } else {
            return Ok(());
        };
        rule_broken("network.mode".to_owned(), &mode, rule)
    }

    fn check_ports(&self) -> Result<(), SpecError> {
        let mut published = BTreeSet::new();
        for (name, port) in &self.ports {
            if !is_file_name(name) {
                let rule = "a port's name has letters, digits, `-`, `_` or `.`";
                return rule_broken("ports".to_owned(), name, rule);
            }
            if !self.uses_cluster_network() {
                return rule_broken("ports".to_owned(), name, NEEDS_CLUSTER);
            }
            range(&format!("ports.{name}.port"), port.port.into(), 1..=65_535)?;
            let Some(publish) = port.publish else { continue };
            let key = format!("ports.{name}.publish");
            range(&key, publish.into(), 1..=65_535)?;
            if !published.insert((port.protocol, publish)) {
                return duplicate(key, &format!("{publish}/{}", port.protocol));
            }
        }
        Ok(())
    }
}

/// Refuses an outbound limit that would limit none of the guest's connections.
pub(in crate::definition) fn check_egress(definition: &Definition) -> Result<(), SpecError> {
    let Some(network) = &definition.network else { return Ok(()) };
    let has = |kind| definition.interfaces.iter().any(|interface| interface.kind == kind);
    let applies = network.mode == NetworkMode::Cluster
        || network.mode == NetworkMode::None && has(InterfaceKind::User)
        || has(InterfaceKind::Tap);
    if applies || network.limit().is_all() {
        return Ok(());
    }
    let rule = "this needs `network.mode = \"cluster\"`, or an interface of the kind `user` or `tap`";
    rule_broken("network.egress".to_owned(), &network.limit(), rule)
}

/// Refuses a sign-in that another interface of the VM would bypass, unless the port allows that.
///
/// `allowOtherInterfaces` is not stored, because the interfaces imply it. So it is cleared where there are none.
pub(in crate::definition) fn check_other_interfaces(definition: &mut Definition) -> Result<(), SpecError> {
    let has_lans = definition.network.as_ref().is_some_and(|network| !network.lans.is_empty());
    let has_others = has_lans || !definition.interfaces.is_empty();
    for (name, port) in &mut definition.ports {
        let Some(auth) = &mut port.auth else { continue };
        if has_others && !auth.allow_other_interfaces {
            let rule = "the VM's own `interfaces` or `network.lans` would bypass the sign-in; remove them, or set \
                 `auth.allowOtherInterfaces = true` and keep the port closed on them";
            return rule_broken(format!("ports.{name}.auth.vm"), &auth.vm, rule);
        }
        auth.allow_other_interfaces = has_others;
    }
    Ok(())
}

/// Refuses an entry of `allowClientsOn` or `auth.only` that would guard nothing.
pub(in crate::definition) fn check_guarded_paths(ports: &BTreeMap<String, Port>) -> Result<(), SpecError> {
    let is_below =
        |path: &PathPrefix, prefix: &PathPrefix| crate::path_set::is_below(path.trimmed(), prefix.trimmed());
    for (name, port) in ports {
        let refuse =
            |key: &str, path: &PathPrefix, rule| rule_broken(format!("ports.{name}.{key}"), path, rule);
        let is_served = |path| {
            port.paths.is_empty()
                || port.paths.iter().any(|served| is_below(path, served) || is_below(served, path))
        };
        let of_auth = port.auth.iter().map(|auth| ("auth.only", &auth.only));
        for (key, paths) in of_auth.chain([("allowClientsOn", &port.allow_clients_on)]) {
            if let Some(path) = paths.iter().nth(GUARDED_PATHS_MAX) {
                return refuse(key, path, "the limit is 32 paths; use a shorter prefix");
            }
            if let Some(path) = paths.iter().find(|path| !is_served(*path)) {
                return refuse(key, path, "the port's `paths` do not include it; write the whole path");
            }
        }
        if let Some(auth) = &port.auth
            && let Some(path) =
                auth.only.iter().find(|path| auth.except.iter().any(|open| is_below(path, open)))
        {
            return refuse("auth.only", path, "`auth.except` opens this path; remove it from one of the two");
        }
        let Some(path) = port.allow_clients_on.first() else { continue };
        if port.allow_clients.is_empty() {
            return refuse("allowClientsOn", path, "this needs `allowClients`");
        }
        if ports.values().filter(|other| other.port == port.port && other.protocol == port.protocol).count()
            > 1
        {
            return refuse(
                "allowClientsOn",
                path,
                "another name for the same port would bypass the guard; remove that name",
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(extra: &Value) -> Result<Definition, SpecError> {
        let resources = json!({ "vcpus": 1, "memoryMib": 64 });
        let mut spec = json!({ "schema": 1, "resources": resources, "identity": {}, "network": {} });
        spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        crate::legacy::read(&spec)
    }

    fn checked(check: &Value) -> Value {
        json!({ "health": { "checks": [check] } })
    }

    #[test]
    fn unset_network_keys_are_omitted() {
        let json = Definition::minimal(1, 64).to_legacy().to_json();
        assert!(!json.contains("network") && !json.contains("ports"), "{json}");
    }

    #[test]
    fn port_check_survives_canonical_json() {
        let spec = parse(&checked(&json!({ "kind": "http", "port": 80, "path": "/" }))).unwrap();
        assert!(spec.needs_address());
        let canonical = serde_json::from_str(&spec.to_legacy().to_json()).unwrap();
        assert_eq!(crate::legacy::read(&canonical).unwrap(), spec);
    }

    #[test]
    fn only_port_check_takes_own_address() {
        let tcp = |address: &str| CheckTarget::Tcp { address: address.to_owned() };
        let guest_ip = "10.213.0.2".parse().unwrap();
        assert_eq!(tcp(":80").at(guest_ip), tcp("10.213.0.2:80"));
        assert_eq!(tcp("[::1]:80").at(guest_ip), tcp("[::1]:80"));
    }

    #[test]
    fn mode_none_needs_no_identity() {
        parse(&json!({ "identity": null, "network": { "mode": "none" } })).unwrap();
    }

    #[test]
    fn one_number_is_published_for_both_protocols() {
        let port = |protocol| json!({ "port": 53, "publish": 53, "protocol": protocol });
        let spec = parse(&json!({ "ports": { "a": port("tcp"), "b": port("udp") } })).unwrap();
        assert_eq!(spec.claims().len(), 2);
    }

    #[test]
    fn invalid_port_number_names_valid_range() {
        for number in [json!(70_000), json!(0), json!(-1), json!(80.5), json!("80")] {
            for extra in [
                json!({ "ports": { "http": { "port": number } } }),
                json!({ "ports": { "http": { "port": 80, "publish": number } } }),
                checked(&json!({ "kind": "tcp", "port": number })),
                checked(&json!({ "kind": "http", "port": number, "path": "/" })),
            ] {
                let error = parse(&extra).unwrap_err().to_string();
                assert!(error.contains("expected a port number from 1 to 65535"), "{extra}: {error}");
            }
        }
        parse(&json!({ "ports": { "http": { "port": 65_535, "publish": null } } })).unwrap();
    }

    #[test]
    fn invalid_network_setting_names_its_key() {
        let (web, lan) = (json!({ "port": 80, "publish": 8080 }), json!({ "mode": "lan" }));
        let tap = json!({ "kind": "tap", "id": "guest0", "mac": "02:00:00:00:00:01" });
        let port_check = json!({ "checks": [{ "kind": "tcp", "port": 80 }] });
        for (extra, key) in [
            (json!({ "identity": null }), "network.mode"),
            (json!({ "interfaces": [tap] }), "network.mode"),
            (json!({ "network": { "mode": "lan", "allowFrom": ["shop"] } }), "network.allowFrom"),
            (json!({ "network": lan, "placement": { "onPartition": "replace" } }), "placement.onPartition"),
            (json!({ "network": lan, "ports": { "web": web } }), "ports"),
            (json!({ "network": null, "ports": { "web": web } }), "ports"),
            (json!({ "ports": { "a b": web } }), "ports"),
            (json!({ "ports": { "a": web, "b": web } }), "ports.b.publish"),
            (json!({ "ports": { "a": { "port": 0 } } }), "ports.a.port"),
            (json!({ "ports": { "a": { "port": 1, "publish": 0 } } }), "ports.a.publish"),
            (json!({ "network": lan, "health": port_check }), "health.checks[0].port"),
            (checked(&json!({ "kind": "tcp" })), "health.checks[0]"),
            (checked(&json!({ "kind": "tcp", "port": 0 })), "health.checks[0]"),
            (checked(&json!({ "kind": "tcp", "port": 80, "address": "10.0.0.2:80" })), "health.checks[0]"),
        ] {
            assert_eq!(parse(&extra).unwrap_err().key, key, "{extra}");
        }
    }
}
