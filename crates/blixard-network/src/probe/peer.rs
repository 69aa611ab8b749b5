//! Tests whether the tunnel reaches any other host. A firewall may drop its UDP port.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use blixard_core::network::map::NetworkMap;
use blixard_core::network::table::PROBE_PORT;
use blixard_model::NodeId;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(5);
const SILENT_AFTER_MISSES: u32 = 4;

/// Asks one host, and the next one only if that does not answer. So its cost does not grow with the cluster.
#[derive(Default)]
pub(crate) struct PeerProbe {
    socket: Option<UdpSocket>,
    peer: Option<NodeId>,
    sent_at: Option<Instant>,
    misses: u32,
}

impl PeerProbe {
    /// Returns whether the latest packets have all gone unanswered. It never waits.
    pub(crate) fn is_silent(&mut self, map: &NetworkMap, node: NodeId) -> bool {
        if self.sent_at.is_none_or(|at| at.elapsed() >= INTERVAL) {
            let is_missed = self.socket.as_ref().is_some_and(|socket| !is_refused(socket));
            self.peer = choose(map, node, self.peer, is_missed);
            let address = self.peer.and_then(|peer| map.tunnel_of(peer)).map(|tunnel| tunnel.address);
            self.socket = address.and_then(|address| send(address).ok());
            self.misses = if is_missed && self.socket.is_some() { self.misses.saturating_add(1) } else { 0 };
            self.sent_at = Some(Instant::now());
        }
        self.misses >= SILENT_AFTER_MISSES
    }
}

/// A host answers with "port unreachable".
fn is_refused(socket: &UdpSocket) -> bool {
    matches!(socket.take_error(), Ok(Some(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

fn send(address: Ipv4Addr) -> std::io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_nonblocking(true)?;
    socket.connect((address, PROBE_PORT))?;
    socket.send(&[0])?;
    Ok(socket)
}

/// Only a host with a healthy VM is known to be up.
fn choose(map: &NetworkMap, node: NodeId, last: Option<NodeId>, is_missed: bool) -> Option<NodeId> {
    let healthy = map.vms.values().filter(|vm| vm.healthy);
    let hosts = healthy.filter_map(|vm| vm.node).filter(|host| *host != node);
    if !is_missed && hosts.clone().any(|host| Some(host) == last) {
        return last;
    }
    let after = last.unwrap_or(node);
    hosts.min_by_key(|host| (*host <= after, *host))
}
