//! The network map: the part of the cluster state that every host needs for routes, rules and DNS.
//!
//! A host receives the whole map once, and then only changes. [`MapTracker`] computes them from the state's events.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use blixard_model::definition::{Egress, Port, Protocol};
use blixard_model::network::AddressRange;
use blixard_model::{Definition, Domain, NodeAddress, NodeId, NodeName, Revision, Subnet, TenantName, VmId};
use serde::{Deserialize, Serialize};

use super::details::VmDetails;
use super::sites::{MapProxy, MapSite, served_ports, sites_of};
use crate::cluster::state::version::StateMachineVersion;
use crate::model::{
    ClusterState, Deletion, EventKind, HealthStatus, Identity, InstanceName, Node, NodeReport, Phase,
    Presence, Role, Run, Subject, Tunnel, first_name, second_name,
};

/// The hosts and VMs of the cluster network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkMap {
    /// `None` while the network is disabled.
    pub range: Option<AddressRange>,
    /// The nodes with the host role.
    pub nodes: BTreeMap<NodeId, MapNode>,
    /// The nodes without it, from which guests must be kept too.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub servers: BTreeMap<NodeId, MapNode>,
    /// The VMs that have an address, by the names of their instances.
    pub vms: BTreeMap<VmId, MapVm>,
    /// The domains.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sites: BTreeMap<Domain, MapSite>,
    #[serde(default, skip_serializing_if = "MapProxy::is_default")]
    pub proxy: MapProxy,
}

/// A node in the network map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapNode {
    pub name: NodeName,
    /// The node's cluster address. The tunnel uses its host part.
    pub endpoint: Option<NodeAddress>,
    /// `None` until the host has announced its tunnel.
    pub tunnel: Option<Tunnel>,
    /// Empty until the node has reported.
    #[serde(default)]
    pub report: NodeReport,
    /// Whether the node may have missed changes of the map.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stale: bool,
}

/// A VM in the network map. Its settings are those of the running generation, or else of the target generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapVm {
    pub address: Ipv4Addr,
    /// The VM's host, if it is placed.
    pub node: Option<NodeId>,
    /// Whether DNS lists the VM and its published ports are open. For a replica, this ends before the VM stops.
    pub healthy: bool,
    /// The other tenants that may connect to the VM.
    pub allow_from: BTreeSet<TenantName>,
    pub published: Vec<Published>,
    /// The group of which the VM is a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<VmId>,
    /// Whether no other VM may connect, because the VM's data may still be reverted, or because a port has `auth`. In that
    /// case only older hosts close the other ports too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub closed: bool,
    /// The guest's ports that have domains, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub served: BTreeMap<String, u16>,
    /// The outbound limits of the running and the target generation. Both apply, so that the next one never starts
    /// without its own.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub limits: BTreeSet<OutboundLimit>,
    /// The VM of which this is an instance, if the instance has another name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance_of: Option<VmId>,
    /// Whether this is the VM's second instance, or the address that is reserved for one. No name leads to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_spare: bool,
    #[serde(default, skip_serializing_if = "VmDetails::is_default")]
    pub details: VmDetails,
}

/// The machines outside the cluster network that a VM may reach.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OutboundLimit {
    pub egress: Egress,
    pub allow_to: BTreeSet<Subnet>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ipv6: bool,
}

impl OutboundLimit {
    pub fn of(spec: &Definition) -> Option<Self> {
        let network = spec.network.as_ref().filter(|network| !network.limit().is_all() || spec.has_ipv6())?;
        Some(Self { egress: network.limit(), allow_to: network.allow_to.clone(), ipv6: spec.has_ipv6() })
    }
}

/// A port that every host forwards to a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Published {
    pub protocol: Protocol,
    /// The port on the hosts.
    pub publish: u16,
    /// The port in the guest.
    pub port: u16,
    /// Whether a host uses only its own replicas while one is healthy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prefer_local: bool,
}

/// A change of the network map. An entry that is `None` is removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapChange {
    /// Whether the change replaces the map.
    pub whole: bool,
    /// The range after the change, even if it is the same as before.
    pub range: Option<AddressRange>,
    pub nodes: BTreeMap<NodeId, Option<MapNode>>,
    pub servers: BTreeMap<NodeId, Option<MapNode>>,
    pub vms: BTreeMap<VmId, Option<MapVm>>,
    pub sites: BTreeMap<Domain, Option<MapSite>>,
    /// The settings after the change, even if they are the same as before.
    pub proxy: MapProxy,
}

impl NetworkMap {
    pub fn of(state: &ClusterState) -> Self {
        let nodes = state.nodes.keys().filter_map(|&id| Some((id, MapNode::host(state, id)?)));
        let servers = state.nodes.keys().filter_map(|&id| Some((id, MapNode::server(state, id)?)));
        let addressed = state.network.addresses.keys();
        let vms =
            addressed.filter_map(|id| Some((state.instance_name(id).for_host(), MapVm::of(state, id)?)));
        Self {
            range: state.network.range,
            nodes: nodes.collect(),
            servers: servers.collect(),
            vms: vms.collect(),
            sites: sites_of(state),
            proxy: MapProxy::of(state),
        }
    }

    /// The change that replaces any map with this one.
    pub fn whole(&self) -> MapChange {
        MapChange {
            whole: true,
            range: self.range,
            nodes: self.nodes.iter().map(|(&id, node)| (id, Some(node.clone()))).collect(),
            servers: self.servers.iter().map(|(&id, node)| (id, Some(node.clone()))).collect(),
            vms: self.vms.iter().map(|(id, vm)| (id.clone(), Some(vm.clone()))).collect(),
            sites: self.sites.iter().map(|(domain, site)| (domain.clone(), Some(site.clone()))).collect(),
            proxy: self.proxy.clone(),
        }
    }

    pub fn apply(&mut self, change: &MapChange) {
        if change.whole {
            *self = Self::default();
        }
        self.range = change.range;
        update(&mut self.nodes, &change.nodes);
        update(&mut self.servers, &change.servers);
        update(&mut self.vms, &change.vms);
        update(&mut self.sites, &change.sites);
        self.proxy.clone_from(&change.proxy);
    }
}

fn update<K: Ord + Clone, V: Clone>(entries: &mut BTreeMap<K, V>, changes: &BTreeMap<K, Option<V>>) {
    for (key, value) in changes {
        match value {
            Some(value) => entries.insert(key.clone(), value.clone()),
            None => entries.remove(key),
        };
    }
}

impl MapNode {
    fn host(state: &ClusterState, id: NodeId) -> Option<Self> {
        let node = state.nodes.get(&id)?;
        node.roles.contains(&Role::Host).then(|| Self::of(state, id, node))
    }

    fn server(state: &ClusterState, id: NodeId) -> Option<Self> {
        let node = state.nodes.get(&id)?;
        (!node.roles.contains(&Role::Host)).then(|| Self::of(state, id, node))
    }

    fn of(state: &ClusterState, id: NodeId, node: &Node) -> Self {
        Self {
            name: node.name.clone(),
            endpoint: node.address.clone(),
            tunnel: state.network.tunnels.get(&id).cloned(),
            report: state.network.reports.get(&id).cloned().unwrap_or_default(),
            is_stale: super::stale_nodes::is_stale(state, node),
        }
    }
}

impl MapVm {
    /// The map entry of a VM, if the VM has an address.
    pub fn of(state: &ClusterState, id: &VmId) -> Option<Self> {
        let &address = state.network.addresses.get(id)?;
        let (owner, entry) = if state.vms.contains_key(id) {
            (state.owner_of(id).clone(), Self::of_record(state, id, address)?)
        } else {
            let owner = first_name(id)?;
            let entry = Self { node: None, ..Self::of_record(state, &owner, address)? };
            (owner, entry)
        };
        let is_spare = owner != *id;
        let instance_of = Some(owner).filter(|owner| !state.instance_name(id).is_named(owner));
        // Through `group`, older hosts too find an instance under its VM's name.
        let group = entry.group.clone().or_else(|| instance_of.clone());
        Some(Self { healthy: entry.healthy && !is_spare, group, instance_of, is_spare, ..entry })
    }

    fn of_record(state: &ClusterState, id: &VmId, address: Ipv4Addr) -> Option<Self> {
        let vm = state.vms.get(id)?;
        let owner = state.owner_of(id);
        let node = vm.run.host();
        let running = state.spec_that_runs(vm);
        let host = node.and_then(|node| state.nodes.get(&node));
        let group = vm.rollout.group.clone().or_else(|| vm.rollout.beside.clone());
        let is_ready =
            matches!(vm.run, Run::Placed { phase: Phase::Running { health: HealthStatus::Healthy, .. }, .. })
                && (group.is_none() || state.serves(id, vm));
        let healthy = (is_ready || state.serves_during_switch(id, vm, vm.target))
            && running.is_some_and(Definition::uses_cluster_network)
            && vm.should_keep_placement()
            && host.is_some_and(|host| host.presence == Presence::Present);
        // A deleted VM that has stopped holds no claims, so another VM may already publish its ports.
        let has_claims = vm.deletion == Deletion::Keep || node.is_some();
        let spec = if has_claims { running.or_else(|| state.target_spec(vm)) } else { None };
        let network = spec.and_then(|spec| spec.network.as_ref());
        let allow_from = network.map_or_default(|network| network.allow_from.clone());
        let workload = group.as_ref().unwrap_or(owner);
        let routes = state.ingress.routes.get(workload);

        let mut served = spec.map_or_default(|spec| served_ports(state, workload, spec));
        let details = VmDetails::of(state, owner, vm, &served).unwrap_or_default();
        // An earlier generation may still have another way to a port that has a guard now.
        let has_auth =
            |name: &str| state.ingress.guards(workload, name).iter().any(|guard| guard.auth().is_some());
        let signed_in: Vec<u16> =
            served.iter().filter(|(name, _)| has_auth(name)).map(|(_, port)| *port).collect();
        served.retain(|name, port| has_auth(name) || !signed_in.contains(port));
        let is_open = |(name, port): &(&String, &Port)| {
            port.protocol != Protocol::Tcp
                || !signed_in.contains(&port.port) && state.ingress.guards(workload, name).is_empty()
        };
        let published =
            spec.into_iter().flat_map(|spec| &spec.ports).filter(is_open).filter_map(|(name, port)| {
                let prefer_local =
                    routes.and_then(|routes| routes.get(name)).is_some_and(|route| route.prefer_local);
                let &Port { protocol, publish, port, .. } = port;
                Some(Published { protocol, publish: publish?, port, prefer_local })
            });
        Some(Self {
            address,
            node,
            healthy,
            allow_from,
            published: published.collect(),
            group,
            closed: state.is_closed_for_trial(id) || !signed_in.is_empty() || !details.signed_in.is_empty(),
            details,
            served,
            limits: running.into_iter().chain(state.target_spec(vm)).filter_map(OutboundLimit::of).collect(),
            instance_of: None,
            is_spare: false,
        })
    }
}

/// Keeps a network map equal to [`NetworkMap::of`] without a scan of all VMs for each change.
#[derive(Debug, Default)]
pub struct MapTracker {
    map: NetworkMap,
    identity: Option<Identity>,
    /// A new version of the state machine can change any entry.
    version: Option<StateMachineVersion>,
    /// The newest revision of the cluster state that the map includes.
    seen: Revision,
}

/// The map entries that may be outdated.
#[derive(Default)]
struct Outdated {
    nodes: BTreeSet<NodeId>,
    vms: BTreeSet<VmId>,
    has_sites: bool,
}

impl MapTracker {
    /// The map at the last call of [`Self::follow`].
    pub const fn map(&self) -> &NetworkMap {
        &self.map
    }

    /// Updates the map from the cluster state, and returns the change, if any.
    pub fn follow(&mut self, state: &ClusterState) -> Option<MapChange> {
        let outdated = self.named_by_events(state).unwrap_or_else(|| Outdated {
            nodes: self.map.all_nodes().map(|(id, _)| id).chain(state.nodes.keys()).copied().collect(),
            vms: (self.map.vms.keys().cloned())
                .chain(state.network.addresses.keys().map(|id| state.instance_name(id).for_host()))
                .collect(),
            has_sites: true,
        });
        let mut sites = BTreeMap::new();
        if outdated.has_sites {
            let current = sites_of(state);
            let domains = self.map.sites.keys().chain(current.keys()).cloned().collect();
            sites = changed(&self.map.sites, domains, |domain| current.get(domain).cloned());
        }
        self.version = Some(state.machine_version);
        (self.identity, self.seen) = (state.identity, state.applied.revision());
        let change = MapChange {
            whole: false,
            range: state.network.range,
            nodes: changed(&self.map.nodes, outdated.nodes.clone(), |&id| MapNode::host(state, id)),
            servers: changed(&self.map.servers, outdated.nodes, |&id| MapNode::server(state, id)),
            vms: changed(&self.map.vms, outdated.vms, |name| {
                MapVm::of(state, &state.vm_of(&InstanceName::from_host(name.clone())))
            }),
            sites,
            proxy: MapProxy::of(state),
        };
        if change.range == self.map.range
            && change.nodes.is_empty()
            && change.servers.is_empty()
            && change.vms.is_empty()
            && change.sites.is_empty()
            && change.proxy == self.map.proxy
        {
            return None;
        }
        self.map.apply(&change);
        Some(change)
    }

    /// The entries that may have changed since the last update, or `None` if all of them must be compared.
    fn named_by_events(&self, state: &ClusterState) -> Option<Outdated> {
        let is_same_log = self.identity == state.identity && self.seen <= state.applied.revision();
        if !is_same_log
            || self.version != Some(state.machine_version)
            || state.network.range_revision.max(state.ingress.revision) > self.seen
        {
            return None;
        }
        let mut outdated = Outdated::default();
        if state.network.tunnel_revision > self.seen {
            outdated.nodes.extend(state.nodes.keys());
        }
        // An event of any VM can make a node stale whose daemon is stopped, and no event marks the end of an extension.
        let extended = state.nodes.iter().filter(|(_, node)| node.extension.is_some());
        outdated.nodes.extend(extended.map(|(id, _)| id));
        outdated.nodes.extend(self.map.all_nodes().filter(|(_, node)| node.is_stale).map(|(id, _)| id));
        let mut presence_changed = BTreeSet::new();
        for event in state.events_after(self.seen).ok()? {
            if let EventKind::NodeLost { node }
            | EventKind::NodeDeclaredLost { node }
            | EventKind::NodeBack { node } = &event.kind
            {
                presence_changed.insert(*node);
            }
            match event.kind.subject() {
                Subject::Vm(id) => outdated
                    .vms
                    .extend([Some(id.clone()), first_name(id), second_name(id)].into_iter().flatten()),
                Subject::Node(node) => drop(outdated.nodes.insert(node)),
                Subject::Everything => return None,
                Subject::Nothing => {}
            }
        }
        if !presence_changed.is_empty() {
            let is_affected = |vm: &MapVm| vm.node.is_some_and(|node| presence_changed.contains(&node));
            let affected = self.map.vms.iter().filter(|(_, vm)| is_affected(vm));
            outdated.vms.extend(affected.map(|(id, _)| id.clone()));
        }
        Some(outdated)
    }
}

/// The entries among `keys` whose current value differs from the one in `before`.
fn changed<K: Ord, V: PartialEq>(
    before: &BTreeMap<K, V>,
    keys: BTreeSet<K>,
    current: impl Fn(&K) -> Option<V>,
) -> BTreeMap<K, Option<V>> {
    let entry = |key: K| {
        let value = current(&key);
        (value.as_ref() != before.get(&key)).then_some((key, value))
    };
    keys.into_iter().filter_map(entry).collect()
}
