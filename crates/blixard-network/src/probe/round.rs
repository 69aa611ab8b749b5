//! Sends packets, and finds out which of them have passed the firewall.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use blixard_core::network::probes::{PASSED_SET, Packet, TABLE};
use blixard_core::ports::host_network::HostNetworkError;
use blixard_types::spec::Protocol;
use netlink_packet_netfilter::nftables::{
    DataAttribute, ListAttribute, NfTablesMessage, SetElementAttribute, SetElementList, SetElementMessage,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use rustix::net::netlink::NETFILTER;
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType};

use super::namespace::{Namespace, on_new_thread};
use crate::{conntrack, netlink};

/// The kernel usually handles a packet before the call that sends it returns.
const TRAVEL_TIME: Duration = Duration::from_millis(30);

/// The source ports of the packets of one round.
pub(super) struct Outcome {
    pub(super) sent: BTreeSet<u16>,
    /// Each has the index of the interface through which its packet would have left.
    pub(super) passed: BTreeMap<u16, u32>,
}

pub(super) async fn run(mut packets: Vec<(Namespace, Packet)>) -> Result<Outcome, HostNetworkError> {
    let flows: Vec<_> = packets.iter().filter_map(|(_, packet)| packet.replies_to).collect();
    if !flows.is_empty()
        && let Err(error) = conntrack::add_udp_flows(flows).await
    {
        tracing::debug!(%error, "cannot test the firewall for replies");
        packets.retain(|(_, packet)| packet.replies_to.is_none());
    }
    let sent = on_new_thread(move || {
        let mut sent = BTreeSet::new();
        for (namespace, packet) in packets {
            namespace.enter()?;
            if let Err(error) = send(&packet) {
                tracing::debug!(%error, ?packet, "cannot send a probe");
            } else {
                sent.insert(packet.source.port());
            }
        }
        Ok(sent)
    })
    .await?;
    let mut passed = read_passed().await?;
    if !sent.iter().all(|port| passed.contains_key(port)) {
        tokio::time::sleep(TRAVEL_TIME).await;
        passed = read_passed().await?;
    }
    Ok(Outcome { sent, passed })
}

/// Closing a TCP socket that has no connection yet sends nothing more.
fn send(packet: &Packet) -> io::Result<()> {
    let kind = match packet.protocol {
        Protocol::Tcp => SocketType::STREAM,
        Protocol::Udp => SocketType::DGRAM,
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::INET, kind, flags, None)?;
    rustix::net::sockopt::set_ip_ttl(&socket, packet.ttl.into())?;
    rustix::net::bind(&socket, &packet.source)?;
    match rustix::net::connect(&socket, &packet.destination) {
        Ok(()) | Err(rustix::io::Errno::INPROGRESS) => {}
        Err(error) => return Err(error.into()),
    }
    if packet.protocol == Protocol::Udp {
        rustix::net::send(&socket, &[0], SendFlags::empty())?;
    }
    Ok(())
}

/// Starting `nft` for this would cost more than all the rest.
async fn read_passed() -> Result<BTreeMap<u16, u32>, HostNetworkError> {
    netlink::with_socket(NETFILTER, "read which probes have passed", |netlink| {
        let attributes =
            vec![SetElementList::Table(TABLE.to_owned()), SetElementList::Set(PASSED_SET.to_owned())];
        let request = NfTablesMessage::GetSetElement(SetElementMessage { attributes });
        let header = NetfilterHeader::new(NetfilterProtoFamily::IPv4, 0, 0);
        let mut ports = BTreeMap::new();
        netlink.dump(NetfilterMessage::new(header, request), |reply| {
            if let NetfilterMessageInner::NfTables(NfTablesMessage::NewSetElement(part)) = reply.inner {
                ports.extend(part.attributes.iter().flat_map(elements).filter_map(port_and_interface));
            }
        })?;
        Ok(ports)
    })
    .await
}

fn elements(attribute: &SetElementList) -> &[ListAttribute<SetElementAttribute>] {
    if let SetElementList::Elements(elements) = attribute { elements } else { &[] }
}

fn port_and_interface(element: &ListAttribute<SetElementAttribute>) -> Option<(u16, u32)> {
    let ListAttribute::Element(attributes) = element else { return None };
    let key = attributes.iter().find_map(|attribute| match attribute {
        SetElementAttribute::Key(DataAttribute::Value(key)) => Some(key),
        _ => None,
    })?;
    Some((u16::from_be_bytes(*key.first_chunk()?), u32::from_ne_bytes(*key.last_chunk()?)))
}
