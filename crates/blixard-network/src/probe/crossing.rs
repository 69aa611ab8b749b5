//! Tests whether packets cross between the guests' links and the host's uplink or tunnel.
//!
//! Other programs' rules name real interfaces, so these probes use them too:
//!
//! ```text
//! outward   bx-probe0 ─▶ routed to the interface ─▶ all forward chains ─▶ answered by Blixard's last chain
//! inward    bx-probe2 ─▶ `tc` makes it arrive on the interface ─▶ all forward chains ─▶ bx-probe1
//! ```

use std::io::{BufRead as _, BufReader};
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use blixard_core::network::map::{MapVm, NetworkMap};
use blixard_core::network::plan::{TUNNEL_LINK, probe_addresses};
use blixard_core::network::rules::PROBE_PORT;
use blixard_core::ports::host_network::HostNetworkError;
use blixard_types::NodeId;
use blixard_types::network::DNS_PORT;
use blixard_types::spec::Egress;
use rustix::io::Errno;
use tokio::time::Instant;

use super::{has_received, link_commands, open_namespace};
use crate::command::run;
use crate::interfaces;

/// The UDP port of the socket that receives packets from the tunnel.
pub(super) const TUNNEL_PROBE_PORT: u16 = 7451;
/// The links of the namespaces that stand in for a client, and for another host.
const OUTSIDER_LINKS: [&str; 2] = ["bx-probe2", "bx-probe3"];
/// Both ends of such a link have this address, so that neither needs ARP.
const OUTSIDER_LINK_OPTIONS: &str = "address 02:00:00:00:00:01 arp off";
/// RFC 7600's dummy address, which belongs to no machine.
pub(crate) const DUMMY_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
/// The kernel answers an address only once a second, and two probes share one.
const INTERVAL: Duration = Duration::from_secs(3);
/// A packet that stays in the kernel needs far less.
const TRAVEL_TIME: Duration = Duration::from_millis(80);
const RETRY_DELAY: Duration = Duration::from_millis(800);
const BLOCKED_AFTER_MISSES: u32 = 4;
/// An outsider is created again after its second miss, and then this often. Its interface may have been replaced, or its
/// connection may have begun while the rules were missing.
const RENEWAL_INTERVAL: Duration = Duration::from_mins(2);

/// An interface that packets do not cross.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Blocked {
    pub(crate) interface: String,
    pub(crate) inward: bool,
    pub(crate) outward: bool,
    pub(crate) is_forwarding_off: bool,
}

/// The packets that must cross an interface.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Needs {
    interface: String,
    inward: Option<Flow>,
    outward: Option<Ipv4Addr>,
}

impl Needs {
    const fn is_any(&self) -> bool {
        self.inward.is_some() || self.outward.is_some()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Flow {
    /// They take turns while packets are lost, because a rule against forged sources may drop one of them.
    sources: [Ipv4Addr; 2],
    destination: SocketAddrV4,
}

/// The interface with the default route.
#[derive(Debug, PartialEq, Eq)]
struct Uplink {
    interface: String,
    router: Option<Ipv4Addr>,
}

pub(super) struct Crossings {
    /// The uplink's, and the tunnel's.
    both: [Crossing; 2],
    /// When their needs were last determined.
    planned_at: Option<Instant>,
}

struct Crossing {
    outsider_link: &'static str,
    sender: UdpSocket,
    receiver: UdpSocket,
    needs: Option<Needs>,
    outsider: Option<UdpSocket>,
    renewed_at: Option<Instant>,
    /// The index of the source that the next outsider gets.
    next_source: usize,
    inward: Attempts,
    outward: Attempts,
}

/// The packets of one direction.
#[derive(Debug, Default)]
struct Attempts {
    sent_at: Option<Instant>,
    is_in_flight: bool,
    misses: u32,
}

impl Attempts {
    const fn is_blocked(&self) -> bool {
        self.misses >= BLOCKED_AFTER_MISSES
    }

    const fn is_doubtful(&self) -> bool {
        self.misses > 0 && !self.is_blocked()
    }

    const fn is_pending(&self) -> bool {
        self.is_in_flight || self.is_doubtful()
    }

    fn judge(&mut self, has_arrived: bool) {
        if has_arrived {
            self.misses = 0;
            self.is_in_flight = false;
        } else if self.is_in_flight && self.sent_at.is_none_or(|at| at.elapsed() >= TRAVEL_TIME) {
            self.misses = self.misses.saturating_add(1);
            self.is_in_flight = false;
        }
    }

    /// Returns whether the next packet is due, and if so counts it as sent.
    fn take_turn(&mut self) -> bool {
        let pause = if self.is_doubtful() { RETRY_DELAY } else { INTERVAL };
        let is_due = self.sent_at.is_none_or(|at| at.elapsed() >= pause);
        if is_due {
            self.sent_at = Some(Instant::now());
            self.is_in_flight = true;
        }
        is_due
    }
}

impl Crossings {
    /// The first socket of each pair is for the uplink, and the second for the tunnel.
    pub(super) fn new(senders: [UdpSocket; 2], receivers: [UdpSocket; 2]) -> Self {
        let [to_uplink, to_tunnel] = senders;
        let [from_uplink, from_tunnel] = receivers;
        let [client, host] = OUTSIDER_LINKS;
        let both =
            [Crossing::new(client, to_uplink, from_uplink), Crossing::new(host, to_tunnel, from_tunnel)];
        Self { both, planned_at: None }
    }

    /// Makes the next poll test everything again.
    pub(super) fn hurry(&mut self) {
        self.planned_at = None;
        for crossing in &mut self.both {
            crossing.inward.sent_at = None;
            crossing.outward.sent_at = None;
        }
    }

    pub(super) fn forget_misses(&mut self) {
        for crossing in &mut self.both {
            crossing.inward = Attempts::default();
            crossing.outward = Attempts::default();
        }
    }

    pub(super) fn is_pending(&self) -> bool {
        self.both.iter().any(|crossing| crossing.inward.is_pending() || crossing.outward.is_pending())
    }

    /// Judges by the earlier packets, and sends the next ones if they are due.
    pub(super) async fn poll(&mut self, map: &NetworkMap, node: NodeId) -> Vec<Blocked> {
        if self.planned_at.is_none_or(|at| at.elapsed() >= INTERVAL) {
            self.planned_at = Some(Instant::now());
            for (crossing, needs) in self.both.iter_mut().zip(current_needs(map, node)) {
                crossing.require(needs).await;
            }
        }
        for crossing in &mut self.both {
            crossing.probe().await;
        }
        self.both.iter().filter_map(Crossing::blocked).collect()
    }
}

impl Crossing {
    fn new(outsider_link: &'static str, sender: UdpSocket, receiver: UdpSocket) -> Self {
        Self {
            outsider_link,
            sender,
            receiver,
            needs: None,
            outsider: None,
            renewed_at: None,
            next_source: 0,
            inward: Attempts::default(),
            outward: Attempts::default(),
        }
    }

    fn blocked(&self) -> Option<Blocked> {
        let interface = self.needs.as_ref()?.interface.clone();
        // No probe has a reply that arrives from outside, so only the setting shows that those would be lost.
        let is_forwarding_off = self.needs.as_ref()?.is_any() && !interfaces::forwards(&interface);
        let inward = self.inward.is_blocked();
        let outward = self.outward.is_blocked();
        (inward || outward || is_forwarding_off).then_some(Blocked {
            interface,
            inward,
            outward,
            is_forwarding_off,
        })
    }

    async fn require(&mut self, needs: Option<Needs>) {
        if self.needs != needs {
            self.needs = needs;
            self.next_source = 0;
            self.inward = Attempts::default();
            self.outward = Attempts::default();
            self.renew_outsider().await;
        }
    }

    async fn probe(&mut self) {
        let misses_before = self.inward.misses;
        self.inward.judge(has_received(&self.receiver));
        self.outward.judge(matches!(self.sender.take_error(), Ok(Some(error)) if is_answer(&error)));
        let Some(Needs { inward, outward, .. }) = self.needs else { return };
        let is_second_miss = misses_before == 1 && self.inward.misses == 2;
        let has_failed = self.outsider.is_none() || self.inward.is_blocked();
        let may_renew = self.renewed_at.is_none_or(|at| at.elapsed() >= RENEWAL_INTERVAL);
        if inward.is_some() && (is_second_miss || has_failed && may_renew) {
            self.renew_outsider().await;
        }
        // A packet that cannot be sent counts as missed.
        if let Some(outsider) = &self.outsider
            && self.inward.take_turn()
        {
            let _ = outsider.send(&[0]);
        }
        if let Some(destination) = outward
            && self.outward.take_turn()
        {
            // If the rules are missing, the packet ends at the first router.
            let _ = self.sender.set_ttl(2);
            let _ = self.sender.connect((destination, PROBE_PORT)).and_then(|()| self.sender.send(&[0]));
        }
    }

    async fn renew_outsider(&mut self) {
        let link = self.outsider_link;
        if nix::net::if_::if_nametoindex(link).is_ok() {
            // The kernel would remove the link only some time after its socket.
            let _ = run(&format!("ip link delete {link}"), "").await;
        }
        self.outsider = None;
        self.renewed_at = Some(Instant::now());
        let Some(Needs { interface, inward: Some(flow), .. }) = &self.needs else { return };
        let source = flow.sources.get(self.next_source).copied().unwrap_or(DUMMY_ADDRESS);
        self.next_source = (self.next_source + 1) % flow.sources.len();
        match open_outsider(link, interface, source, flow.destination).await {
            Ok(outsider) => self.outsider = Some(outsider),
            Err(error) => {
                tracing::warn!(%error, interface, "cannot test the firewall for arriving packets");
                if !self.inward.is_blocked() {
                    self.inward = Attempts::default();
                }
            }
        }
    }
}

/// Whether the error comes from the chain `end_of_probe`. Firewalls reject with other types.
fn is_answer(error: &std::io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::NOPROTOOPT)
}

/// Returns a socket whose packets the host takes for those of a machine behind `interface`.
async fn open_outsider(
    link: &str,
    interface: &str,
    source: Ipv4Addr,
    destination: SocketAddrV4,
) -> Result<UdpSocket, HostNetworkError> {
    let commands = link_commands(link, OUTSIDER_LINK_OPTIONS, source);
    let [socket] = open_namespace(commands + "route add default dev probe\n", source, [0]).await?;
    let redirect = format!(
        "qdisc add dev {link} ingress\n\
         filter add dev {link} ingress protocol ip u32 match u32 0 0 action mirred ingress redirect dev {interface}\n"
    );
    run("tc -batch -", &redirect).await?;
    run(&format!("ip link set {link} up"), "").await?;
    socket.connect(destination).map_err(|cause| HostNetworkError(format!("cannot use {link}: {cause}")))?;
    Ok(socket)
}

/// The needs of the uplink, and of the tunnel.
fn current_needs(map: &NetworkMap, node: NodeId) -> [Option<Needs>; 2] {
    let interfaces = interfaces::read().unwrap_or_default();
    let uplink = read_uplink().and_then(|uplink| {
        let interface = interfaces.get(&uplink.interface).filter(|interface| interface.has_carrier)?;
        let address = *interface.addresses.first()?;
        Some(uplink_needs(map, node, uplink, address))
    });
    let is_tunnel_up = interfaces.get(TUNNEL_LINK).is_some_and(|tunnel| tunnel.is_up);
    [uplink, if is_tunnel_up { tunnel_needs(map, node) } else { None }]
}

fn local_vms(map: &NetworkMap, node: NodeId) -> impl Iterator<Item = &MapVm> {
    map.vms.values().filter(move |vm| vm.node == Some(node))
}

/// A client must reach the published ports at the host's `address`, and the guests must get out.
fn uplink_needs(map: &NetworkMap, node: NodeId, uplink: Uplink, address: Ipv4Addr) -> Needs {
    // A test of the reverse path accepts the router's address, even if a VPN's rules divert all others.
    let client = Flow {
        sources: [uplink.router.unwrap_or(DUMMY_ADDRESS), DUMMY_ADDRESS],
        destination: SocketAddrV4::new(address, DNS_PORT),
    };
    let has_ports = map.vms.values().any(|vm| !vm.published.is_empty());
    let may_leave = |vm: &MapVm| vm.limits.iter().all(|limit| limit.egress != Egress::None);
    Needs {
        interface: uplink.interface,
        inward: has_ports.then_some(client),
        outward: local_vms(map, node).any(may_leave).then_some(DUMMY_ADDRESS),
    }
}

/// The guests must exchange packets with other hosts. One of them stands for all.
fn tunnel_needs(map: &NetworkMap, node: NodeId) -> Option<Needs> {
    local_vms(map, node).next()?;
    let mut others = map.nodes.keys().filter(|id| **id != node);
    let peer = others.find_map(|id| map.tunnel_of(*id))?.address;
    let [_, receiver] = probe_addresses(map.range?);
    let flow = Flow { sources: [peer; 2], destination: SocketAddrV4::new(receiver, TUNNEL_PROBE_PORT) };
    Some(Needs { interface: TUNNEL_LINK.to_owned(), inward: Some(flow), outward: Some(peer) })
}

/// Reading this file costs less than starting `ip`. Default routes come first in it, by their metric.
fn read_uplink() -> Option<Uplink> {
    let routes = BufReader::new(std::fs::File::open("/proc/net/route").ok()?);
    routes.lines().map_while(Result::ok).take(16).find_map(|line| parse_default_route(&line))
}

fn parse_default_route(line: &str) -> Option<Uplink> {
    let fields: Vec<_> = line.split_whitespace().collect();
    let [interface, "00000000", router, _, _, _, _, "00000000", ..] = fields[..] else { return None };
    let router = Ipv4Addr::from(u32::from_str_radix(router, 16).ok()?.to_ne_bytes());
    Some(Uplink { interface: interface.to_owned(), router: (!router.is_unspecified()).then_some(router) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_default_route_is_an_uplink() {
        let hex = |address: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(address));
        let route =
            |router, mask| format!("eno1\t00000000\t{}\t0003\t0\t0\t0\t{}\t0", hex(router), hex(mask));
        let router_of = |line: String| parse_default_route(&line).map(|uplink| uplink.router);
        assert_eq!(router_of(route([192, 0, 2, 1], [0; 4])), Some(Some(Ipv4Addr::new(192, 0, 2, 1))));
        assert_eq!(router_of(route([0; 4], [0; 4])), Some(None));
        assert_eq!(router_of(route([192, 0, 2, 1], [128, 0, 0, 0])), None);
    }

    #[tokio::test(start_paused = true)]
    async fn fourth_miss_in_a_row_counts_and_one_arrival_ends_it() {
        let mut attempts = Attempts::default();
        for _ in 0..BLOCKED_AFTER_MISSES {
            assert!(!attempts.is_blocked() && attempts.take_turn());
            attempts.judge(false);
            assert!(attempts.is_pending() && !attempts.take_turn());
            tokio::time::advance(RETRY_DELAY).await;
            attempts.judge(false);
        }
        assert!(attempts.is_blocked() && !attempts.is_pending() && !attempts.take_turn());
        attempts.judge(true);
        assert!(!attempts.is_blocked());
    }

    #[test]
    fn host_without_vms_and_ports_needs_nothing() {
        let map = NetworkMap::default();
        let uplink = Uplink { interface: "eno1".to_owned(), router: None };
        let needs = uplink_needs(&map, NodeId(1), uplink, Ipv4Addr::new(192, 0, 2, 7));
        assert_eq!(needs, Needs { interface: "eno1".to_owned(), inward: None, outward: None });
        assert_eq!(tunnel_needs(&map, NodeId(1)), None);
    }
}
