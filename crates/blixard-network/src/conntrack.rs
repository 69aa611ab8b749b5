//! Deletes the tracked UDP flows whose address translation is outdated, and adds those that probes reply to.
//!
//! The kernel translates a flow as it translated its first datagram, and each datagram renews the entry. A client with a
//! fixed source port would therefore never reach another backend.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use blixard_core::network::ports::{Flow, PortTable};
use blixard_core::ports::host_network::HostNetworkError;
use netlink_packet_core::{DefaultNla, Emitable as _};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, ConntrackMessage, IPTuple, ProtoTuple, Protocol, Tuple,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use rustix::net::netlink::NETFILTER;

use crate::netlink::{self, Netlink};

/// The kernel's numbers for attributes that the library lacks.
const CTA_NAT_SRC: u16 = 6;
const CTA_NAT_DST: u16 = 13;
const CTA_NAT_V4_MINIP: u16 = 1;
const ADDED_FLOW_SECONDS: u32 = 5;

/// The UDP ports and the host's addresses with which the tracked flows last agreed.
#[derive(Default)]
pub(crate) struct Flows(Option<(PortTable, BTreeSet<Ipv4Addr>)>);

impl Flows {
    /// Reads all tracked flows, but only after a change.
    pub(crate) async fn apply(
        &mut self,
        ports: PortTable,
        local_addresses: BTreeSet<Ipv4Addr>,
    ) -> Result<(), HostNetworkError> {
        let ports = ports.udp();
        let is_unused = ports.is_empty();
        let current = (ports, if is_unused { BTreeSet::new() } else { local_addresses });
        if self.0.as_ref() == Some(&current) {
            return Ok(());
        }
        let (ports, local_addresses) = current.clone();
        let action = "delete outdated UDP flows, which needs the kernel module nf_conntrack_netlink";
        let work =
            move |netlink: &mut Netlink| delete(netlink, |flow| ports.is_stale(flow, &local_addresses));
        let deleted = netlink::with_socket(NETFILTER, action, work).await;
        // A host that publishes no UDP port works without the module.
        let deleted = deleted.or_else(|error| if is_unused { Ok(()) } else { Err(error) });
        self.0 = deleted.is_ok().then_some(current);
        deleted
    }
}

/// Makes the kernel track these flows briefly, as if their first datagrams had passed. Only addresses are translated.
pub(crate) async fn add_udp_flows(flows: Vec<Flow>) -> Result<(), HostNetworkError> {
    netlink::with_socket(NETFILTER, "track a flow", move |netlink| {
        for flow in flows {
            let mut attributes = vec![
                ConntrackAttribute::CtaTupleOrig(udp_tuple(flow.source, flow.destination)),
                ConntrackAttribute::CtaTupleReply(udp_tuple(flow.destination, flow.source)),
                ConntrackAttribute::CtaTimeout(ADDED_FLOW_SECONDS),
            ];
            if flow.translated_source != flow.source {
                attributes.push(translation(CTA_NAT_SRC, flow.translated_source));
            }
            if flow.translated_destination != flow.destination {
                attributes.push(translation(CTA_NAT_DST, flow.translated_destination));
            }
            netlink.create(message(ConntrackMessage::New(attributes)))?;
        }
        Ok(())
    })
    .await
}

fn udp_tuple(source: SocketAddrV4, destination: SocketAddrV4) -> Vec<Tuple> {
    vec![
        Tuple::Ip(vec![
            IPTuple::SourceAddress((*source.ip()).into()),
            IPTuple::DestinationAddress((*destination.ip()).into()),
        ]),
        Tuple::Proto(vec![
            ProtoTuple::Protocol(Protocol::Udp),
            ProtoTuple::SourcePort(source.port()),
            ProtoTuple::DestinationPort(destination.port()),
        ]),
    ]
}

fn translation(kind: u16, to: SocketAddrV4) -> ConntrackAttribute {
    let address = DefaultNla::new(CTA_NAT_V4_MINIP, to.ip().octets().into());
    let mut nested = vec![0; address.buffer_len()];
    address.emit(&mut nested);
    ConntrackAttribute::Other(DefaultNla::new(kind, nested))
}

fn message(inner: ConntrackMessage) -> NetfilterMessage {
    NetfilterMessage::new(NetfilterHeader::new(NetfilterProtoFamily::IPv4, 0, 0), inner)
}

fn delete(netlink: &mut Netlink, is_stale: impl Fn(Flow) -> bool) -> io::Result<()> {
    let mut stale = Vec::new();
    netlink.dump(message(ConntrackMessage::Get(Vec::new())), |entry| {
        if let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = entry.inner
            && let Some((flow, key)) = udp_flow(attributes)
            && is_stale(flow)
        {
            stale.push(key);
        }
    })?;
    for key in stale {
        match netlink.request(message(ConntrackMessage::Delete(vec![key]))) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Also returns the attribute that identifies the entry.
fn udp_flow(attributes: Vec<ConntrackAttribute>) -> Option<(Flow, ConntrackAttribute)> {
    let (mut original, mut reply) = (None, None);
    for attribute in attributes {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => original = Some(tuple),
            ConntrackAttribute::CtaTupleReply(tuple) => reply = Some(tuple),
            _ => {}
        }
    }
    let original = original?;
    let [source, destination] = udp_ends(&original)?;
    let [translated_destination, translated_source] = udp_ends(&reply?)?;
    let flow = Flow { source, destination, translated_source, translated_destination };
    Some((flow, ConntrackAttribute::CtaTupleOrig(original)))
}

/// The source and the destination.
fn udp_ends(tuple: &[Tuple]) -> Option<[SocketAddrV4; 2]> {
    let [mut source, mut destination] = [SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0); 2];
    let mut is_udp = false;
    for part in tuple {
        match part {
            Tuple::Ip(fields) => fields.iter().for_each(|field| match field {
                IPTuple::SourceAddress(IpAddr::V4(address)) => source.set_ip(*address),
                IPTuple::DestinationAddress(IpAddr::V4(address)) => destination.set_ip(*address),
                _ => {}
            }),
            Tuple::Proto(fields) => fields.iter().for_each(|field| match field {
                ProtoTuple::Protocol(protocol) => is_udp = *protocol == Protocol::Udp,
                ProtoTuple::SourcePort(port) => source.set_port(*port),
                ProtoTuple::DestinationPort(port) => destination.set_port(*port),
                _ => {}
            }),
            _ => {}
        }
    }
    is_udp.then_some([source, destination])
}
