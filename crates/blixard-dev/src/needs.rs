//! Works out from the deployed VMs what the node needs from the machine: paths and ports.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The part of `blixard vm list --json` that matters here.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Listing {
    pub(crate) vms: Vec<Vm>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Vm {
    #[serde(rename = "vm")]
    pub(crate) id: String,
    group: Option<String>,
    ports: Vec<VmPort>,
    spec: Spec,
}

#[derive(Debug, Deserialize)]
struct VmPort {
    name: String,
    publish: Option<u16>,
    protocol: Protocol,
    #[serde(default)]
    urls: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Spec {
    shares: Vec<Share>,
    volumes: Vec<Volume>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Share {
    source: String,
    #[serde(default)]
    read_only: bool,
}

#[derive(Debug, Deserialize)]
struct Volume {
    image: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Protocol {
    Tcp,
    Udp,
}

/// A port of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Port {
    pub(crate) protocol: Protocol,
    pub(crate) number: u16,
}

const INGRESS: Port = Port { protocol: Protocol::Tcp, number: 80 };

/// What the node has at an absolute path that a VM names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Access {
    /// The machine's directory, read-only.
    Read,
    /// A private, read-only directory, because a mount of the machine's would hide a private one below it.
    Empty,
    /// A private directory, because some VM writes to it.
    StandIn,
    /// The machine's directory, writable. No VM can ask for this.
    Write,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Paths {
    pub(crate) shares: BTreeMap<String, Access>,
    /// Private directories for volumes with an absolute `image`.
    pub(crate) images: BTreeSet<String>,
}

impl Paths {
    pub(crate) fn covers(&self, needed: &Self) -> bool {
        let has = |(path, access): (&String, &Access)| {
            self.shares.get(path).is_some_and(|found| found == access || *found == Access::Write)
        };
        needed.shares.iter().all(has) && needed.images.is_subset(&self.images)
    }

    /// Such a path needs no mount of its own, and a missing one could not be created.
    pub(crate) fn is_below_a_read_share(&self, path: &str) -> bool {
        let mut parents = Path::new(path).ancestors().skip(1);
        parents.any(|parent| {
            parent.to_str().and_then(|parent| self.shares.get(parent)) == Some(&Access::Read)
                && parent.is_dir()
        })
    }

    pub(crate) fn private(&self) -> impl Iterator<Item = &String> {
        let stand_ins =
            self.shares.iter().filter(|(_, access)| matches!(access, Access::Empty | Access::StandIn));
        stand_ins.map(|(path, _)| path).chain(&self.images)
    }
}

impl Listing {
    pub(crate) fn paths(&self) -> Paths {
        let mut paths = Paths::default();
        for Vm { spec, .. } in &self.vms {
            for share in spec.shares.iter().filter(|share| share.source.starts_with('/')) {
                let access = if share.read_only { Access::Read } else { Access::StandIn };
                let known = paths.shares.entry(share.source.clone()).or_insert(access);
                *known = access.max(*known);
            }
            let images = spec
                .volumes
                .iter()
                .map(|volume| Path::new(&volume.image))
                .filter(|image| image.is_absolute());
            paths.images.extend(images.filter_map(|image| Some(image.parent()?.to_str()?.to_owned())));
        }
        paths.shares.retain(|path, _| !Path::new(path).starts_with(blixard_model::STORE_DIR));
        let private: Vec<String> = paths.private().cloned().collect();
        for (path, access) in &mut paths.shares {
            if private.iter().any(|below| Path::new(below).starts_with(path)) {
                *access = Access::Empty.max(*access);
            }
        }
        paths
    }

    /// The VMs and groups that have none of these names.
    pub(crate) fn other_than(&self, names: &[String]) -> BTreeSet<&str> {
        let all = self.vms.iter().map(|vm| vm.group.as_deref().unwrap_or(&vm.id));
        all.filter(|id| !names.iter().any(|name| id.rsplit('/').next() == Some(name))).collect()
    }

    pub(crate) fn ports(&self) -> BTreeSet<Port> {
        let all = self.vms.iter().flat_map(|vm| &vm.ports);
        all.flat_map(|port| [port.published(), (!port.urls.is_empty()).then_some(INGRESS)])
            .flatten()
            .collect()
    }

    /// A line for each way to reach a VM or group, given the machine's port for each of the node's.
    pub(crate) fn addresses(&self, forwarded: &BTreeMap<Port, u16>) -> BTreeSet<String> {
        let mut lines = BTreeSet::new();
        for vm in &self.vms {
            let name = vm.group.as_ref().unwrap_or(&vm.id);
            for port in &vm.ports {
                let published = port
                    .published()
                    .and_then(|inner| forwarded.get(&inner))
                    .map(|outer| port.address(*outer));
                let urls = port.urls.iter().filter_map(|url| with_port(url, *forwarded.get(&INGRESS)?));
                lines.extend(published.into_iter().chain(urls).map(|address| format!("{name}: {address}")));
            }
        }
        lines
    }
}

impl VmPort {
    fn published(&self) -> Option<Port> {
        Some(Port { protocol: self.protocol, number: self.publish? })
    }

    fn address(&self, outer: u16) -> String {
        match self.protocol {
            Protocol::Tcp if matches!(&*self.name, "http" | "web") || !self.urls.is_empty() => {
                format!("http://localhost:{outer}")
            }
            Protocol::Tcp => format!("localhost:{outer} ({})", self.name),
            Protocol::Udp => format!("localhost:{outer} ({}, UDP)", self.name),
        }
    }
}

fn with_port(url: &str, port: u16) -> Option<String> {
    let (_, rest) = url.split_once("://")?;
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    Some(format!("http://{host}:{port}{path}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn listing(vms: &[Value]) -> Listing {
        serde_json::from_value(json!({ "vms": vms })).unwrap()
    }

    fn sharing(shares: &[(&str, bool)]) -> Value {
        let shares: Vec<_> =
            shares.iter().map(|(source, reads)| json!({ "source": source, "readOnly": reads })).collect();
        json!({ "vm": "default/web", "ports": [], "spec": { "shares": shares } })
    }

    #[test]
    fn directory_that_any_vm_writes_to_is_private() {
        let reader =
            sharing(&[("/srv/media", true), ("/srv/music", true), ("/tank", true), ("/nix/store", false)]);
        let writer = sharing(&[("/srv/media", false), ("/tank/db", false), ("relative", false)]);
        for vms in [[reader.clone(), writer.clone()], [writer, reader]] {
            assert_eq!(
                json!(listing(&vms).paths().shares),
                json!({ "/srv/media": "stand-in", "/srv/music": "read", "/tank": "empty", "/tank/db": "stand-in" })
            );
        }
    }

    #[test]
    fn share_below_an_existing_read_only_one_has_no_mount() {
        let shares = ["/usr", "/usr/missing", "/missing", "/missing/below"];
        let paths = listing(&[sharing(&shares.map(|path| (path, true)))]).paths();
        assert_eq!(shares.map(|path| paths.is_below_a_read_share(path)), [false, true, false, false]);
    }

    #[test]
    fn share_that_becomes_writable_needs_another_mount() {
        let [read, written] = [true, false].map(|reads| listing(&[sharing(&[("/srv", reads)])]).paths());
        assert!(read.covers(&read) && read.covers(&Paths::default()));
        assert!(!read.covers(&written) && !written.covers(&read));
    }

    #[test]
    fn absolute_image_gets_a_private_directory() {
        let volumes = json!([{ "image": "/tank/images/db.img" }, { "image": "log.img" }]);
        let paths =
            listing(&[json!({ "vm": "default/db", "ports": [], "spec": { "volumes": volumes } })]).paths();
        assert_eq!(paths.private().collect::<Vec<_>>(), ["/tank/images"]);
    }

    #[test]
    fn replicas_share_their_addresses() {
        let ports = json!([
            { "name": "http", "publish": 8080, "protocol": "tcp", "urls": ["http://shop.localhost/api"] },
            { "name": "dns", "publish": 53, "protocol": "udp" },
            { "name": "metrics", "publish": null, "protocol": "tcp" },
        ]);
        let replica = |id| json!({ "vm": id, "group": "default/web", "ports": ports, "spec": {} });
        let listing = listing(&[replica("default/web-0"), replica("default/web-1")]);
        assert_eq!(Vec::from_iter(listing.other_than(&["web-0".to_owned()])), ["default/web"]);
        assert!(listing.other_than(&["web".to_owned()]).is_empty());
        let forwarded = listing.ports().into_iter().map(|port| (port, port.number + 1000)).collect();
        assert_eq!(
            Vec::from_iter(listing.addresses(&forwarded)),
            ["http://localhost:9080", "http://shop.localhost:1080/api", "localhost:1053 (dns, UDP)"]
                .map(|address| format!("default/web: {address}"))
        );
    }
}
