//! Converts changes of the network map, and the ports of a VM.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::model::{ClusterState, NodeReport, PortConflict, Tunnel};
use blixard_core::network::map::{MapChange, MapNode, MapVm, Published};
use blixard_core::status::ingress::sign_in_bypass;
use blixard_model::definition::Protocol;
use blixard_model::network::AddressRange;
use blixard_model::{Definition, NodeId, TenantName, VmId};

use super::data::{json_from, json_to};
use super::{ConvertError, node_name, parse, parse_optional, vm_id};
use crate::v1::{self, network_map_change as wire, network_report};

/// How many hosts the text of a port conflict names.
const HOSTS_NAMED: usize = 5;

/// Encodes a change of the network map.
pub fn encode_map_change(change: &MapChange) -> v1::NetworkMapChange {
    let tenants: BTreeSet<&TenantName> =
        change.vms.values().flatten().flat_map(|vm| &vm.allow_from).collect();
    let mut message = v1::NetworkMapChange {
        whole: change.whole,
        range: change.range.map_or_default(|range| range.to_string()),
        tenants: tenants.iter().map(ToString::to_string).collect(),
        sites: json_to(&change.sites),
        proxy: json_to(&change.proxy),
        ..v1::NetworkMapChange::default()
    };
    let indices: BTreeMap<&TenantName, u32> = tenants.into_iter().zip(0..).collect();
    for (id, node) in &change.nodes {
        match node {
            Some(node) => message.nodes.push(node_to(*id, node)),
            None => message.removed_nodes.push(id.0),
        }
    }
    for (id, node) in &change.servers {
        match node {
            Some(node) => message.servers.push(node_to(*id, node)),
            None => message.removed_servers.push(id.0),
        }
    }
    for (id, vm) in &change.vms {
        match vm {
            Some(vm) => message.vms.push(vm_to(id, vm, &indices)),
            None => message.removed_vms.push(id.to_string()),
        }
    }
    message
}

/// Decodes a change of the network map.
pub fn decode_map_change(message: v1::NetworkMapChange) -> Result<MapChange, ConvertError> {
    let tenant = |name: &String| parse("tenants", name);
    let tenants: Vec<TenantName> = message.tenants.iter().map(tenant).collect::<Result<_, _>>()?;
    let mut change =
        MapChange { whole: message.whole, range: address_range(&message.range)?, ..MapChange::default() };
    (change.sites, change.proxy) = (json_from("sites", &message.sites)?, json_from("proxy", &message.proxy)?);
    change.nodes.extend(message.removed_nodes.into_iter().map(|id| (NodeId(id), None)));
    for node in message.nodes {
        change.nodes.insert(NodeId(node.node), Some(node_from(node)?));
    }
    change.servers.extend(message.removed_servers.into_iter().map(|id| (NodeId(id), None)));
    for node in message.servers {
        change.servers.insert(NodeId(node.node), Some(node_from(node)?));
    }
    for id in &message.removed_vms {
        change.vms.insert(vm_id(id)?, None);
    }
    for vm in &message.vms {
        change.vms.insert(vm_id(&vm.vm)?, Some(vm_from(vm, &tenants)?));
    }
    Ok(change)
}

/// Encodes a node's addresses and port conflicts.
pub fn encode_network_report(report: &NodeReport) -> v1::NetworkReport {
    let conflicts = report.conflicts.iter().map(|conflict| network_report::Conflict {
        protocol: protocol_to(conflict.protocol).into(),
        port: conflict.port.into(),
        address: conflict.address.into(),
        uid: conflict.uid,
        privileged: conflict.privileged,
    });
    let addresses = report.addresses.iter().map(|address| address.to_bits()).collect();
    v1::NetworkReport {
        addresses,
        conflicts: conflicts.collect(),
        proxy: json_to(&report.proxy),
        ipv6: json_to(&report.ipv6),
    }
}

/// Decodes a node's addresses and port conflicts.
pub fn decode_network_report(message: v1::NetworkReport) -> Result<NodeReport, ConvertError> {
    let conflict = |network_report::Conflict { protocol, port, address, uid, privileged }| {
        let (protocol, port) = (protocol_from(protocol)?, port_number(port)?);
        Ok(PortConflict { protocol, port, address: address.into(), uid, privileged })
    };
    Ok(NodeReport {
        addresses: message.addresses.into_iter().map(Into::into).collect(),
        conflicts: message.conflicts.into_iter().map(conflict).collect::<Result<_, ConvertError>>()?,
        proxy: json_from("proxy", &message.proxy)?,
        ipv6: json_from("ipv6", &message.ipv6)?,
    })
}

/// Parses an address range. Empty text means that there is none.
pub fn address_range(text: &str) -> Result<Option<AddressRange>, ConvertError> {
    parse_optional("range", text)
}

/// Checks that a number fits a TCP or UDP port.
pub fn port_number(number: u32) -> Result<u16, ConvertError> {
    u16::try_from(number).map_err(|_| ConvertError::of("port", &format!("{number} is above 65535")))
}

/// A VM's address, DNS name and ports, or `None` if it does not use an address.
pub fn address_view(state: &ClusterState, id: &VmId) -> Option<v1::VmAddress> {
    let (address, spec) = (state.address_in_use(id)?, state.target_spec(state.vms.get(id)?)?);
    let ports = port_views(state, id, spec)
        .into_iter()
        .map(|port| v1::VmPort { conflicts: conflict_views(state, &port), ..port });
    Some(v1::VmAddress {
        vm: id.to_string(),
        address: address.to_string(),
        dns_name: dns_name(id),
        ports: ports.collect(),
    })
}

/// One text for each kind of conflict on the port, with the hosts that have it.
fn conflict_views(state: &ClusterState, port: &v1::VmPort) -> Vec<String> {
    let Some(publish) = port.publish else { return Vec::new() };
    let mut hosts: BTreeMap<&PortConflict, Vec<NodeId>> = BTreeMap::new();
    for (node, conflict) in state.network.conflicts() {
        if u32::from(conflict.port) == publish && protocol_to(conflict.protocol) == port.protocol() {
            hosts.entry(conflict).or_default().push(node);
        }
    }
    let text = |(conflict, hosts): (&PortConflict, Vec<NodeId>)| {
        let names: Vec<_> = hosts.iter().take(HOSTS_NAMED).map(|&host| state.name_of(host)).collect();
        match hosts.len() - names.len() {
            0 => format!("{}: {conflict}", names.join(", ")),
            more => format!("{} and {more} more: {conflict}", names.join(", ")),
        }
    };
    hosts.into_iter().map(text).collect()
}

pub(super) fn dns_name(id: &VmId) -> String {
    format!("{}.{}.internal", id.name(), id.tenant())
}

pub(super) fn port_views(state: &ClusterState, id: &VmId, spec: &Definition) -> Vec<v1::VmPort> {
    let sites = || state.ingress.claims_of(state.workload_of(id)).filter(|site| site.redirect.is_none());
    let ports = spec.ports.iter().map(|(name, port)| v1::VmPort {
        name: name.clone(),
        port: port.port.into(),
        // A kept guard closes the port.
        publish: if state.ingress.guards(state.workload_of(id), name).is_empty() {
            port.publish.map(u32::from)
        } else {
            None
        },
        protocol: protocol_to(port.protocol).into(),
        conflicts: Vec::new(),
        warning: sign_in_bypass(state, id, name).unwrap_or_default(),
        urls: sites()
            .filter(|site| site.port == name)
            .map(|site| state.ingress.url_of(site.domain) + site.path)
            .collect(),
    });
    ports.collect()
}

fn node_to(id: NodeId, node: &MapNode) -> wire::Node {
    wire::Node {
        node: id.0,
        name: node.name.to_string(),
        endpoint: node.endpoint.as_ref().map_or_default(ToString::to_string),
        tunnel: node.tunnel.as_ref().map(|tunnel| wire::Tunnel {
            address: tunnel.address.into(),
            key: tunnel.key.clone(),
            port: tunnel.port.into(),
        }),
        report: Some(encode_network_report(&node.report)),
        is_stale: node.is_stale,
    }
}

fn node_from(node: wire::Node) -> Result<MapNode, ConvertError> {
    let tunnel = |wire::Tunnel { address, key, port }| {
        port_number(port).map(|port| Tunnel { address: address.into(), key, port })
    };
    Ok(MapNode {
        name: node_name(&node.name)?,
        endpoint: parse_optional("address", &node.endpoint)?,
        tunnel: node.tunnel.map(tunnel).transpose()?,
        report: decode_network_report(node.report.unwrap_or_default())?,
        is_stale: node.is_stale,
    })
}

fn vm_to(id: &VmId, vm: &MapVm, tenants: &BTreeMap<&TenantName, u32>) -> wire::Vm {
    let published = vm.published.iter().map(|published| wire::Published {
        protocol: protocol_to(published.protocol).into(),
        publish: published.publish.into(),
        port: published.port.into(),
        prefer_local: published.prefer_local,
    });
    wire::Vm {
        vm: id.to_string(),
        address: vm.address.into(),
        node: vm.node.map(|node| node.0),
        healthy: vm.healthy,
        allow_from: vm.allow_from.iter().filter_map(|tenant| tenants.get(tenant).copied()).collect(),
        published: published.collect(),
        group: vm.group.as_ref().map_or_default(ToString::to_string),
        closed: vm.closed,
        served: vm.served.iter().map(|(name, port)| (name.clone(), (*port).into())).collect(),
        limits: json_to(&vm.limits),
        details: json_to(&vm.details),
        instance_of: vm.instance_of.as_ref().map_or_default(ToString::to_string),
        is_spare: vm.is_spare,
    }
}

fn vm_from(vm: &wire::Vm, tenants: &[TenantName]) -> Result<MapVm, ConvertError> {
    let tenant = |&index: &u32| {
        let tenant = tenants.get(index as usize).cloned();
        tenant.ok_or_else(|| ConvertError::of("allow_from", &format!("unknown tenant index {index}")))
    };
    let published = |published: &wire::Published| -> Result<Published, ConvertError> {
        Ok(Published {
            protocol: protocol_from(published.protocol)?,
            publish: port_number(published.publish)?,
            port: port_number(published.port)?,
            prefer_local: published.prefer_local,
        })
    };
    let served = vm.served.iter().map(|(name, port)| Ok((name.clone(), port_number(*port)?)));
    Ok(MapVm {
        address: vm.address.into(),
        node: vm.node.map(NodeId),
        healthy: vm.healthy,
        allow_from: vm.allow_from.iter().map(tenant).collect::<Result<_, _>>()?,
        published: vm.published.iter().map(published).collect::<Result<_, _>>()?,
        group: parse_optional("vm", &vm.group)?,
        closed: vm.closed,
        served: served.collect::<Result<_, ConvertError>>()?,
        limits: json_from("limits", &vm.limits)?,
        details: json_from("details", &vm.details)?,
        instance_of: parse_optional("vm", &vm.instance_of)?,
        is_spare: vm.is_spare,
    })
}

fn protocol_to(protocol: Protocol) -> v1::PortProtocol {
    match protocol {
        Protocol::Tcp => v1::PortProtocol::Tcp,
        Protocol::Udp => v1::PortProtocol::Udp,
    }
}

fn protocol_from(number: i32) -> Result<Protocol, ConvertError> {
    match v1::PortProtocol::try_from(number) {
        Ok(v1::PortProtocol::Tcp) => Ok(Protocol::Tcp),
        Ok(v1::PortProtocol::Udp) => Ok(Protocol::Udp),
        Ok(v1::PortProtocol::Unspecified) | Err(_) => {
            Err(ConvertError::of("protocol", &format!("unknown protocol {number}")))
        }
    }
}

#[cfg(test)]
pub(super) fn example_report() -> NodeReport {
    let address = [192, 0, 2, 1].into();
    let conflict = PortConflict { protocol: Protocol::Udp, port: 53, address, uid: 991, privileged: true };
    NodeReport {
        ipv6: ["2001:db8::1".parse().unwrap()].into(),
        addresses: [address].into(),
        conflicts: [conflict].into(),
        proxy: Some(blixard_core::model::ProxyReport::default()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use blixard_core::network::details::VmDetails;
    use prost::Message as _;

    use super::*;

    fn node() -> MapNode {
        let tunnel = Tunnel { address: Ipv4Addr::new(10, 213, 0, 9), key: "k".repeat(44), port: 7441 };
        let endpoint = Some("192.0.2.1:7440".parse().unwrap());
        MapNode {
            name: "n1".parse().unwrap(),
            endpoint,
            tunnel: Some(tunnel),
            report: example_report(),
            is_stale: true,
        }
    }

    fn vm(allow_from: &[&str]) -> MapVm {
        let published = |protocol| Published { protocol, publish: 8080, port: 80, prefer_local: true };
        MapVm {
            instance_of: Some("shop/old".parse().unwrap()),
            is_spare: true,
            details: VmDetails { signed_in: [80].into(), ..Default::default() },
            address: Ipv4Addr::new(10, 213, 0, 2),
            node: Some(NodeId(u64::MAX)),
            healthy: true,
            allow_from: allow_from.iter().map(|tenant| tenant.parse().unwrap()).collect(),
            published: vec![published(Protocol::Tcp), published(Protocol::Udp)],
            group: None,
            closed: true,
            served: [("http".to_owned(), 80)].into(),
            limits: [].into(),
        }
    }

    fn change() -> MapChange {
        use blixard_core::network::map::OutboundLimit;
        use blixard_core::network::sites::MapProxy;
        use blixard_model::definition::Egress;

        let bare = MapNode { endpoint: None, tunnel: None, ..node() };
        let limits = [OutboundLimit { egress: Egress::None, allow_to: [].into(), ipv6: true }].into();
        let vms = [
            ("shop/web", Some(vm(&["ops", "blog"]))),
            ("shop/db", Some(MapVm { node: None, healthy: false, limits, ..vm(&["ops"]) })),
            ("shop/app-0", Some(MapVm { group: Some("shop/app".parse().unwrap()), ..vm(&[]) })),
            ("shop/old", None),
        ];
        MapChange {
            whole: false,
            range: Some(AddressRange::DEFAULT),
            nodes: [(NodeId(1), Some(node())), (NodeId(2), Some(bare)), (NodeId(3), None)].into(),
            servers: [(NodeId(3), Some(node())), (NodeId(4), None)].into(),
            vms: vms.into_iter().map(|(id, vm)| (id.parse().unwrap(), vm)).collect(),
            sites: [("a.test".parse().unwrap(), None)].into(),
            proxy: MapProxy { hosts: [NodeId(1)].into(), ..MapProxy::default() },
        }
    }

    #[test]
    fn map_change_survives_round_trip() {
        for change in [change(), MapChange { whole: true, ..MapChange::default() }] {
            assert_eq!(decode_map_change(encode_map_change(&change)), Ok(change));
        }
    }

    #[test]
    fn invalid_map_change_names_field() {
        let invalid_field = |damage: fn(&mut v1::NetworkMapChange)| {
            let mut message = encode_map_change(&change());
            damage(&mut message);
            decode_map_change(message).unwrap_err().field
        };
        assert_eq!(invalid_field(|message| message.range = "10.0.0.1/16".to_owned()), "range");
        assert_eq!(invalid_field(|message| message.tenants.clear()), "allow_from");
        assert_eq!(invalid_field(|message| message.vms[0].published[0].port = 65_536), "port");
        assert_eq!(invalid_field(|message| message.vms[0].published[0].protocol = 0), "protocol");
    }

    #[test]
    fn largest_map_fits_grpc_message_limit() {
        let tenants: Vec<String> = (0..32).map(|number| format!("{number:063}")).collect();
        let id = |number: u32| format!("{number:063}/{number:063}").parse().unwrap();
        let vm = MapVm { group: Some(id(0)), ..vm(&tenants.iter().map(String::as_str).collect::<Vec<_>>()) };
        let plain = MapVm { details: VmDetails::default(), ..vm.clone() };
        let whole = MapChange {
            whole: true,
            sites: [].into(),
            proxy: change().proxy,
            range: Some(AddressRange::DEFAULT),
            nodes: (0..1000).map(|number| (NodeId(number), Some(node()))).collect(),
            servers: BTreeMap::new(),
            // A cluster has at most 1,000 domains.
            vms: (0..10_000)
                .map(|number| (id(number), Some(if number < 1000 { &vm } else { &plain }.clone())))
                .collect(),
        };
        assert!(encode_map_change(&whole).encoded_len() < 4 << 20);
    }
}
