//! Tests whether the host forwards packets between its guests, and receives their DNS queries.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use blixard_core::network::plan::{PROBE_LINKS, probe_addresses};
use blixard_core::ports::host_network::HostNetworkError;
use blixard_model::network::AddressRange;
use tokio::time::Instant;

use super::namespace::{Namespace, link_commands};

/// The daemon may not bind a port below 1024.
const PORT: u16 = 7449;
const LINK_ADDRESS: &str = "02:00:00:00:00:01";
/// How long no packet may arrive before that counts.
const BLOCKED_AFTER: Duration = Duration::from_millis(1500);
/// The DNS server may still be starting.
const DNS_BLOCKED_AFTER: Duration = Duration::from_secs(10);
/// Asks for the address of the root, which the server refuses.
const DNS_QUERY: [u8; 17] = [0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 1];
/// The kernel needs a moment to remove the links of the previous daemon.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Other programs can send to a probe's socket, so a flood must not keep the daemon reading.
const READ_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forwarding {
    Works,
    Blocked,
    /// No packet has arrived yet, but the timeout has not expired.
    Pending,
    /// The host cannot set up the test.
    Untested,
}

#[derive(Default)]
pub(crate) struct ForwardingProbe {
    sockets: Option<Sockets>,
    attempted: Option<Instant>,
    unanswered_since: Option<Instant>,
    dns_unanswered_since: Option<Instant>,
}

struct Sockets {
    sender: UdpSocket,
    receiver: UdpSocket,
    resolver: UdpSocket,
    addresses: [Ipv4Addr; 2],
    gateway: Ipv4Addr,
    sending_namespace: Namespace,
}

impl ForwardingProbe {
    /// Creates the links unless they exist. [`crate::routes`] configures their ends on the host.
    pub(crate) async fn ensure(&mut self, range: AddressRange) {
        if self.sockets.is_some() || self.attempted.is_some_and(|at| at.elapsed() < RETRY_DELAY) {
            return;
        }
        self.attempted = Some(Instant::now());
        self.unanswered_since = None;
        self.dns_unanswered_since = None;
        let sockets = Sockets::open(range).await;
        self.sockets = sockets.inspect_err(|error| tracing::debug!(%error, "cannot test the firewall")).ok();
    }

    pub(crate) const fn has_links(&self) -> bool {
        self.sockets.is_some()
    }

    /// Sends a packet, and judges by those that have arrived. It never waits.
    pub(crate) fn poll(&mut self) -> Forwarding {
        let Some(Ok(has_arrived)) = self.sockets.as_ref().map(Sockets::exchange) else {
            // Another program may have deleted a link.
            self.sockets = None;
            return Forwarding::Untested;
        };
        if has_arrived {
            self.unanswered_since = None;
            Forwarding::Works
        } else if self.unanswered_since.get_or_insert_with(Instant::now).elapsed() < BLOCKED_AFTER {
            Forwarding::Pending
        } else {
            Forwarding::Blocked
        }
    }

    /// The namespace behind the first link.
    pub(super) fn sender(&self) -> Option<Namespace> {
        Some(self.sockets.as_ref()?.sending_namespace.clone())
    }

    /// Sends a DNS query, and judges by the replies to earlier ones. It never waits.
    pub(crate) fn is_dns_blocked(&mut self) -> bool {
        if self.sockets.as_ref().is_none_or(Sockets::query_dns) {
            self.dns_unanswered_since = None;
            return false;
        }
        self.dns_unanswered_since.get_or_insert_with(Instant::now).elapsed() >= DNS_BLOCKED_AFTER
    }
}

impl Sockets {
    async fn open(range: AddressRange) -> Result<Self, HostNetworkError> {
        let [source, destination] = probe_addresses(range);
        let [sending_link, receiving_link] = PROBE_LINKS;
        let gateway = range.gateway();
        let create = |link, address| {
            let start = format!("link set probe up\nroute add default via {gateway} dev probe onlink\n");
            Namespace::create(link_commands(link, LINK_ADDRESS, "", &[address]) + &start)
        };
        let sending_namespace = create(sending_link, source).await?;
        Ok(Self {
            sender: sending_namespace.bind(source, PORT).await?,
            receiver: create(receiving_link, destination).await?.bind(destination, PORT).await?,
            resolver: sending_namespace.bind(source, 0).await?,
            addresses: [source, destination],
            gateway,
            sending_namespace,
        })
    }

    /// Fails if a link is gone.
    fn exchange(&self) -> std::io::Result<bool> {
        let [source, destination] = self.addresses;
        // This only looks up the route, which goes with its link.
        self.receiver.connect((source, PORT))?;
        match self.sender.send_to(&[0], (destination, PORT)) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
        Ok(has_received(&self.receiver))
    }

    /// Returns whether a reply has arrived.
    fn query_dns(&self) -> bool {
        let has_reply = has_received(&self.resolver);
        // This gives the socket a new port. A firewall would accept the old one as an established connection.
        let _ = rustix::net::connect_unspec(&self.resolver);
        // `exchange` notices a missing link.
        let _ = self.resolver.send_to(&DNS_QUERY, (self.gateway, 53));
        has_reply
    }
}

/// Empties a socket's queue, and returns whether it had a packet.
fn has_received(socket: &UdpSocket) -> bool {
    std::iter::from_fn(|| socket.recv(&mut [0]).ok()).take(READ_MAX).count() > 0
}
