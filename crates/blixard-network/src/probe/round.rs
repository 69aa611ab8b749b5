//! Sends packets, and finds out which of them have passed the firewall.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use blixard_core::network::probes::Packet;
use blixard_core::ports::host_network::HostNetworkError;
use blixard_model::definition::Protocol;
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType};

use super::namespace::{Namespace, on_new_thread};
use super::sets;
use crate::conntrack;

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
    let mut passed = sets::passed().await?;
    if !sent.iter().all(|port| passed.contains_key(port)) {
        tokio::time::sleep(TRAVEL_TIME).await;
        passed = sets::passed().await?;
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
