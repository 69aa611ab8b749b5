//! The packets with which a host tests other programs' firewalls.
//!
//! Those firewalls name real interfaces and ports, so the probes use them too. [`table()`] notes and drops each probe after
//! the other programs' filters have seen it, so none reaches a guest or leaves the host.

mod explain;
mod table;
mod tally;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::RangeInclusive;

use blixard_model::NodeId;
use blixard_model::definition::{Egress, Protocol};
use blixard_model::network::{AddressRange, DNS_PORT};

pub use self::explain::{UplinkNames, explain, explain_diverted_replies};
pub(super) use self::table::signature;
pub use self::table::{PASSED_SET, SENDERS_SET, TABLE, removal, table};
pub use self::tally::Tally;
use super::map::{MapVm, NetworkMap};
use super::plan::{TUNNEL_LINK, link_name, probe_addresses};
use super::ports::{Flow, PortEntry, PortTable};
use super::table::PROBE_PORT;

/// Each probe gets the next of these, which Linux does not choose by itself.
pub const SOURCE_PORTS: RangeInclusive<u16> = 61_000..=65_535;
/// RFC 7600's dummy address, which belongs to no machine.
pub const DUMMY_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
/// What stands for a public address. The second is in the AS112 sink of RFC 7534, which filters of reserved ranges accept.
const FAR_ADDRESSES: [Ipv4Addr; 2] = [DUMMY_ADDRESS, Ipv4Addr::new(192, 175, 48, 6)];
/// Only the lowest published ports are tested, so that the cost has a limit.
pub const PUBLISHED_PORTS_MAX: usize = 100;
/// HTTPS and NTP stand for the guests' outbound connections.
const OUTBOUND_PORTS: [(Protocol, u16); 2] = [(Protocol::Tcp, 443), (Protocol::Udp, 123)];
/// How many addresses stand for the guests behind one routed interface.
const ROUTED_SOURCES_MAX: u16 = 3;
/// Each reply to such an address needs its own flow.
const ROUTED_REPLY_PORTS: RangeInclusive<u16> = PROBE_PORT..=PROBE_PORT + 2 * ROUTED_SOURCES_MAX - 1;
const PROTOCOLS: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];

/// Where a probe enters the host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// A link like that of a guest on the cluster network.
    Guest,
    /// The interface of the default route.
    Uplink,
    Tunnel,
    /// A port of the bridge with this name.
    Bridge(String),
    /// The bridge or tap with this name, whose guests use the host as their router.
    Routed(String),
}

/// Where the VM behind a published port runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    Local,
    Remote,
}

impl Place {
    /// The TTL of a probe chooses its VM. If the rules are missing, either ends the packet soon.
    const fn ttl(self) -> u8 {
        match self {
            Self::Local => 2,
            Self::Remote => 3,
        }
    }

    /// Matches the probes for such a VM, before they are routed.
    pub(super) fn selector(self) -> String {
        format!("ip ttl {}", self.ttl())
    }
}

/// The traffic that a probe stands for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Traffic {
    /// From a client to a published port.
    Published(Place),
    PublishedReply(Place),
    /// From a guest to another machine.
    Outbound,
    OutboundReply,
    BetweenGuests,
    ToTunnel,
    FromTunnel,
    Dns,
    Ingress(Origin),
    /// Between two ports of a bridge.
    Bridged(String),
    /// From a guest behind this bridge or tap to another machine.
    Routed(String),
    RoutedReply(String),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Probe {
    pub traffic: Traffic,
    pub protocol: Protocol,
    pub port: u16,
}

/// A UDP datagram, or the first segment of a TCP connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    pub origin: Origin,
    pub protocol: Protocol,
    pub source: SocketAddrV4,
    pub destination: SocketAddrV4,
    pub ttl: u8,
    /// The flow that the kernel must already track, if the packet is a reply.
    pub replies_to: Option<Flow>,
}

/// The interface of the default route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Uplink {
    pub interface: String,
    pub address: Ipv4Addr,
    pub router: Option<Ipv4Addr>,
}

/// What the map does not say about a host.
#[derive(Debug, Clone, Default)]
pub struct Surroundings {
    pub uplink: Option<Uplink>,
    /// The names of the links that are up.
    pub links: BTreeSet<String>,
    /// The ports that the host's firewall limits on purpose.
    pub restricted_ports: BTreeSet<u16>,
}

/// The probes of a host, and the addresses that they use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProbePlan {
    pub probes: BTreeSet<Probe>,
    pub uplink: Option<Uplink>,
    pub range: Option<AddressRange>,
    tunnel: Option<TunnelEnds>,
    /// A source address for each bridge.
    bridges: BTreeMap<String, Ipv4Addr>,
    /// The addresses of some guests behind each routed interface.
    routed: BTreeMap<String, Vec<Ipv4Addr>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TunnelEnds {
    local: Ipv4Addr,
    /// One other host stands for all.
    peer: Ipv4Addr,
}

impl TunnelEnds {
    fn of(map: &NetworkMap, node: NodeId) -> Option<Self> {
        let mut others = map.nodes.keys().filter(|id| **id != node);
        let peer = others.find_map(|id| map.tunnel_of(*id))?.address;
        Some(Self { local: map.tunnel_of(node)?.address, peer })
    }
}

impl ProbePlan {
    /// Tests only the traffic that some VM needs.
    pub fn of_cluster_network(
        map: &NetworkMap,
        node: NodeId,
        ports: &PortTable,
        host: &Surroundings,
    ) -> Self {
        let tunnel = if host.links.contains(TUNNEL_LINK) { TunnelEnds::of(map, node) } else { None };
        let mut plan =
            Self { uplink: host.uplink.clone(), range: Some(ports.range), tunnel, ..Self::default() };
        let local_vms: Vec<_> = map.vms.values().filter(|vm| vm.node == Some(node)).collect();
        if !local_vms.is_empty() {
            plan.add_guests();
        }
        if plan.uplink.is_some() {
            plan.add_published(ports, host);
            let may_leave = |vm: &&MapVm| vm.limits.iter().all(|limit| limit.egress != Egress::None);
            if local_vms.iter().any(may_leave) {
                plan.add_outbound(&Traffic::Outbound, &Traffic::OutboundReply, &host.restricted_ports);
            }
        }
        let proxy = map.nodes.get(&node).and_then(|known| known.report.proxy.as_ref());
        if let Some(proxy) = proxy
            && !map.sites.is_empty()
        {
            for port in proxy.ports.difference(&host.restricted_ports) {
                plan.add_ingress(*port);
            }
        }
        plan
    }

    pub fn without_cluster_network(uplink: Option<Uplink>) -> Self {
        Self { uplink, ..Self::default() }
    }

    /// `senders` have used the host as their router. Their addresses pass a test of the reverse path, and rules for a subnet.
    pub fn add_routed(&mut self, name: &str, senders: &BTreeSet<Ipv4Addr>, restricted_ports: &BTreeSet<u16>) {
        self.routed
            .insert(name.to_owned(), senders.iter().copied().take(ROUTED_SOURCES_MAX.into()).collect());
        let reply = Traffic::RoutedReply(name.to_owned());
        self.add_outbound(&Traffic::Routed(name.to_owned()), &reply, restricted_ports);
    }

    /// `source` is an address that the host expects on the bridge.
    pub fn add_bridge(&mut self, name: &str, source: Ipv4Addr) {
        self.bridges.insert(name.to_owned(), source);
        for protocol in PROTOCOLS {
            self.add(Traffic::Bridged(name.to_owned()), protocol, PROBE_PORT);
        }
    }

    fn add(&mut self, traffic: Traffic, protocol: Protocol, port: u16) {
        self.probes.insert(Probe { traffic, protocol, port });
    }

    /// The host's continuous test covers UDP between guests, and to the DNS server.
    fn add_guests(&mut self) {
        self.add(Traffic::BetweenGuests, Protocol::Tcp, PROBE_PORT);
        self.add(Traffic::Dns, Protocol::Tcp, DNS_PORT);
        if self.tunnel.is_some() {
            for protocol in PROTOCOLS {
                self.add(Traffic::ToTunnel, protocol, PROBE_PORT);
                self.add(Traffic::FromTunnel, protocol, PROBE_PORT);
            }
        }
    }

    fn add_published(&mut self, ports: &PortTable, host: &Surroundings) {
        let is_for_host =
            |entry: &PortEntry| host.uplink.as_ref().is_some_and(|uplink| entry.is_reserved(uplink.address));
        let mut entries: Vec<_> = ports.entries.iter().collect();
        entries.retain(|((_, port), entry)| !host.restricted_ports.contains(port) && !is_for_host(entry));
        entries.sort_by_key(|((_, port), _)| *port);
        for (&(protocol, port), entry) in entries.into_iter().take(PUBLISHED_PORTS_MAX) {
            for (place, backend) in entry.probed_backends() {
                let is_routed = match place {
                    Place::Local => host.links.contains(&link_name(*backend.ip())),
                    Place::Remote => self.tunnel.is_some(),
                };
                if is_routed {
                    self.add(Traffic::Published(place), protocol, port);
                    self.add(Traffic::PublishedReply(place), Protocol::Udp, PROBE_PORT);
                }
            }
        }
    }

    fn add_outbound(&mut self, request: &Traffic, reply: &Traffic, restricted_ports: &BTreeSet<u16>) {
        for (protocol, port) in OUTBOUND_PORTS {
            if !restricted_ports.contains(&port) {
                self.add(request.clone(), protocol, port);
                self.add(reply.clone(), Protocol::Udp, PROBE_PORT);
            }
        }
    }

    fn add_ingress(&mut self, port: u16) {
        self.add(Traffic::Ingress(Origin::Guest), Protocol::Tcp, port);
        if self.uplink.is_some() {
            self.add(Traffic::Ingress(Origin::Uplink), Protocol::Tcp, port);
        }
        if self.tunnel.is_some() {
            self.add(Traffic::Ingress(Origin::Tunnel), Protocol::Tcp, port);
        }
    }

    /// The addresses from which probes enter there.
    ///
    /// The uplink has two, because a test of the reverse path accepts only the router's while a VPN's rules divert all others.
    pub fn sources(&self, origin: &Origin) -> Vec<Ipv4Addr> {
        match origin {
            Origin::Guest => self.range.iter().map(|range| probe_addresses(*range)[0]).collect(),
            Origin::Uplink => {
                let router = self.uplink.as_ref().and_then(|uplink| uplink.router);
                [DUMMY_ADDRESS].into_iter().chain(router).collect()
            }
            Origin::Tunnel => self.tunnel.iter().map(|tunnel| tunnel.peer).collect(),
            Origin::Bridge(name) => self.bridges.get(name).copied().into_iter().collect(),
            Origin::Routed(name) => self.routed.get(name).cloned().unwrap_or_default(),
        }
    }

    /// The packets of a probe. It has passed if [`PASSED_SET`] then has `source_port`.
    ///
    /// The first one uses the dummy address. Send the others only after a miss: a firewall may limit the rate of each source.
    pub fn packets(&self, probe: &Probe, source_port: u16) -> Vec<Packet> {
        let mut packets = Vec::new();
        for source in self.sources(&probe.traffic.origin()) {
            let source = SocketAddrV4::new(source, source_port);
            match &probe.traffic {
                Traffic::RoutedReply(name) => packets.extend(self.routed_replies(name, source)),
                _ => packets
                    .extend(probe.far_ends().into_iter().filter_map(|far| self.packet(probe, source, far))),
            }
        }
        packets
    }

    /// Each guest gets a plain reply and a masqueraded one. A host without NAT forwards only the first, and a filter of
    /// private addresses on the uplink accepts only the second.
    fn routed_replies(&self, name: &str, server: SocketAddrV4) -> Vec<Packet> {
        let guests = self.routed.get(name).map_or_default(Vec::as_slice);
        let plain = guests.iter().map(|guest| (*guest, *guest));
        let masqueraded = guests.iter().filter_map(|guest| Some((*guest, self.uplink.as_ref()?.address)));
        let reply = |((guest, public_address), port)| {
            let destination = SocketAddrV4::new(public_address, port);
            let request = Flow {
                source: SocketAddrV4::new(guest, port),
                destination: server,
                translated_source: destination,
                translated_destination: server,
            };
            Packet {
                origin: Origin::Uplink,
                protocol: Protocol::Udp,
                source: server,
                destination,
                ttl: Place::Local.ttl(),
                replies_to: Some(request),
            }
        };
        plain.chain(masqueraded).zip(ROUTED_REPLY_PORTS).map(reply).collect()
    }

    /// `far` is the machine on the Internet, and the port to which the packet goes.
    fn packet(&self, probe: &Probe, source: SocketAddrV4, far: SocketAddrV4) -> Option<Packet> {
        let port = if probe.traffic == Traffic::Dns { 53 } else { far.port() };
        let destination = SocketAddrV4::new(self.destination(&probe.traffic, *far.ip())?, port);
        let request = |client, server| Flow {
            source: SocketAddrV4::new(client, port),
            destination: SocketAddrV4::new(server, source.port()),
            translated_source: destination,
            translated_destination: source,
        };
        let replies_to = match probe.traffic {
            Traffic::OutboundReply => Some(request(probe_addresses(self.range?)[0], *source.ip())),
            Traffic::PublishedReply(_) => Some(request(*far.ip(), self.uplink.as_ref()?.address)),
            _ => None,
        };
        let place = if let Traffic::Published(place) = probe.traffic { place } else { Place::Local };
        let origin = probe.traffic.origin();
        Some(Packet { origin, protocol: probe.protocol, source, destination, ttl: place.ttl(), replies_to })
    }

    fn destination(&self, traffic: &Traffic, far: Ipv4Addr) -> Option<Ipv4Addr> {
        Some(match traffic {
            Traffic::Published(_)
            | Traffic::OutboundReply
            | Traffic::RoutedReply(_)
            | Traffic::Ingress(Origin::Uplink) => self.uplink.as_ref()?.address,
            Traffic::PublishedReply(Place::Local)
            | Traffic::Outbound
            | Traffic::Bridged(_)
            | Traffic::Routed(_) => far,
            Traffic::PublishedReply(Place::Remote) | Traffic::Ingress(Origin::Tunnel) => self.tunnel?.local,
            Traffic::BetweenGuests | Traffic::FromTunnel => probe_addresses(self.range?)[1],
            Traffic::ToTunnel => self.tunnel?.peer,
            Traffic::Dns | Traffic::Ingress(_) => self.range?.gateway(),
        })
    }
}

impl Probe {
    /// What stands for the machines on the Internet, each with the port to which the packet goes.
    fn far_ends(&self) -> Vec<SocketAddrV4> {
        match self.traffic {
            // Each client needs another port, because the tunnel's address replaces those of both.
            Traffic::PublishedReply(_) => FAR_ADDRESSES
                .into_iter()
                .zip(self.port..)
                .map(|(far, port)| SocketAddrV4::new(far, port))
                .collect(),
            Traffic::Outbound | Traffic::Routed(_) => {
                FAR_ADDRESSES.map(|far| SocketAddrV4::new(far, self.port)).into()
            }
            _ => vec![SocketAddrV4::new(DUMMY_ADDRESS, self.port)],
        }
    }
}

impl Traffic {
    pub fn origin(&self) -> Origin {
        match self {
            Self::Published(_) | Self::OutboundReply | Self::RoutedReply(_) => Origin::Uplink,
            Self::PublishedReply(Place::Remote) | Self::FromTunnel => Origin::Tunnel,
            Self::PublishedReply(Place::Local)
            | Self::Outbound
            | Self::BetweenGuests
            | Self::ToTunnel
            | Self::Dns => Origin::Guest,
            Self::Ingress(origin) => origin.clone(),
            Self::Bridged(name) => Origin::Bridge(name.clone()),
            Self::Routed(name) => Origin::Routed(name.clone()),
        }
    }
}
