//! Sends the probes of [`blixard_core::network::probes`] in rounds, and keeps the problems that they show.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blixard_core::network::map::NetworkMap;
use blixard_core::network::plan::TUNNEL_LINK;
use blixard_core::network::ports::PortTable;
use blixard_core::network::probes::{
    self, Origin, Probe, ProbePlan, SOURCE_PORTS, Surroundings, Tally, Traffic, Uplink, UplinkNames,
};
use blixard_core::ports::host_network::HostNetworkError;
use blixard_model::NodeId;
use tokio::time::Instant;

use super::guest_interfaces::GuestInterfaces;
use super::namespace::Namespace;
use super::stand_in::StandIn;
use super::{ForwardingProbe, round, sets, uplink};
use crate::command::run;
use crate::firewall::Firewall;
use crate::interfaces::{self, Interfaces};

/// A firewall may limit the rate of new connections, often to six in 30 s.
const INTERVAL: Duration = Duration::from_secs(10);
/// How long to wait after a stand-in could not be created.
const RETRY_DELAY: Duration = Duration::from_mins(2);

/// What the probes of the cluster network need.
#[derive(Clone, Copy)]
pub(crate) struct ClusterProbes<'a> {
    pub(crate) map: &'a NetworkMap,
    pub(crate) node: NodeId,
    pub(crate) ports: &'a PortTable,
    /// Its sender stands in for a guest.
    pub(crate) forwarding: &'a ForwardingProbe,
}

#[derive(Default)]
pub(crate) struct TrafficProbe {
    /// `None` while the host needs no probes.
    table: Option<Firewall>,
    guest_interfaces: GuestInterfaces,
    stand_ins: BTreeMap<Origin, Created>,
    tally: Tally,
    /// When all probes were last sent.
    round_at: Option<Instant>,
    last_source_port: u16,
    /// The index of the interface through which the last reply of a published port would have left.
    reply_interface: Option<u32>,
    problems: Vec<String>,
    /// Why the last round has failed.
    failure: Option<HostNetworkError>,
}

struct Created {
    stand_in: StandIn,
    /// `None` if the attempt has failed.
    namespace: Option<Namespace>,
    at: Instant,
}

impl TrafficProbe {
    pub(crate) fn problems(&self) -> &[String] {
        &self.problems
    }

    pub(crate) const fn failure(&self) -> Option<&HostNetworkError> {
        self.failure.as_ref()
    }

    /// Makes the next poll send all probes.
    pub(crate) const fn hurry(&mut self) {
        self.round_at = None;
    }

    /// Whether a probe has been missed, but not often enough to count.
    pub(crate) fn is_pending(&self) -> bool {
        !self.tally.doubtful().is_empty()
    }

    /// Sends all probes if they are due, and otherwise repeats the doubtful ones. Guests with their own taps need no cluster network.
    pub(crate) async fn poll(
        &mut self,
        cluster: Option<ClusterProbes<'_>>,
        restricted_ports: &BTreeSet<u16>,
    ) {
        let is_due = self.round_at.is_none_or(|at| at.elapsed() >= INTERVAL);
        if is_due {
            self.round_at = Some(Instant::now());
        } else if !self.is_pending() {
            return;
        }
        let failure = self.test(cluster, restricted_ports, is_due).await.err();
        if let Some(error) = &failure {
            self.tally = Tally::default();
            self.problems.clear();
            if self.failure != failure {
                tracing::warn!(%error, "cannot test the firewall");
            }
        }
        self.failure = failure;
    }

    async fn test(
        &mut self,
        cluster: Option<ClusterProbes<'_>>,
        restricted_ports: &BTreeSet<u16>,
        is_due: bool,
    ) -> Result<(), HostNetworkError> {
        let interfaces = interfaces::read()?;
        let uplink = uplink::read(&interfaces);
        let mut plan = match cluster {
            Some(cluster) => cluster.plan(&interfaces, uplink, restricted_ports),
            None => ProbePlan::without_cluster_network(uplink),
        };
        self.guest_interfaces.update(&interfaces).await;
        for (bridge, source) in self.guest_interfaces.filtered_bridges(&interfaces) {
            plan.add_bridge(bridge, source);
        }
        let routable = self.guest_interfaces.routable(&interfaces, plan.uplink.as_ref());
        self.load_table(&plan, !routable.is_empty()).await?;
        add_routed(&mut plan, &routable, &interfaces, restricted_ports).await?;
        let mut namespaces = self.namespaces(&plan, &interfaces).await;
        if let Some(guest) = cluster.and_then(|cluster| cluster.forwarding.sender()) {
            namespaces.insert(Origin::Guest, guest);
        }
        plan.probes.retain(|probe| namespaces.contains_key(&probe.traffic.origin()));
        self.tally.retain(&plan.probes);
        let due = if is_due { plan.probes.clone() } else { self.tally.doubtful() };
        if !due.is_empty() {
            self.send(&plan, due, &namespaces).await?;
        }
        self.problems = explain(&plan, &self.tally.blocked()).await;
        if plan.probes.iter().any(|probe| matches!(probe.traffic, Traffic::PublishedReply(_))) {
            self.problems.extend(diverted_replies(&plan, self.reply_interface).await);
        }
        Ok(())
    }

    async fn load_table(&mut self, plan: &ProbePlan, notes_senders: bool) -> Result<(), HostNetworkError> {
        if plan.probes.is_empty() && !notes_senders {
            if self.table.take().is_some() {
                run("nft -f -", &probes::removal()).await?;
            }
            return Ok(());
        }
        let uplink_index = match &plan.uplink {
            Some(uplink) if notes_senders => interfaces::index(&uplink.interface),
            _ => None,
        };
        let table = self.table.get_or_insert_default();
        table.apply(&format!("ip {}", probes::TABLE), probes::table(uplink_index)).await.map(drop)
    }

    async fn send(
        &mut self,
        plan: &ProbePlan,
        due: BTreeSet<Probe>,
        namespaces: &BTreeMap<Origin, Namespace>,
    ) -> Result<(), HostNetworkError> {
        let numbered: Vec<_> = due.into_iter().map(|probe| (self.next_source_port(), probe)).collect();
        let mut packets = Vec::new();
        for (source_port, probe) in &numbered {
            let count = if self.tally.has_missed(probe) { usize::MAX } else { 1 };
            for packet in plan.packets(probe, *source_port).into_iter().take(count) {
                packets.extend(namespaces.get(&packet.origin).map(|namespace| (namespace.clone(), packet)));
            }
        }
        let outcome = round::run(packets).await?;
        for (source_port, probe) in numbered {
            let interface = outcome.passed.get(&source_port).copied();
            if matches!(probe.traffic, Traffic::PublishedReply(_)) {
                self.reply_interface = interface.or(self.reply_interface);
            }
            // A packet that could not be sent says nothing about the firewall.
            self.tally.record(probe, interface.is_some() || !outcome.sent.contains(&source_port));
        }
        Ok(())
    }

    fn next_source_port(&mut self) -> u16 {
        let next = self.last_source_port.wrapping_add(1);
        self.last_source_port = next.max(*SOURCE_PORTS.start());
        self.last_source_port
    }

    /// Keeps a stand-in for each origin of the plan, and returns those that are ready.
    async fn namespaces(&mut self, plan: &ProbePlan, interfaces: &Interfaces) -> BTreeMap<Origin, Namespace> {
        let origins: BTreeSet<_> = plan.probes.iter().map(|probe| probe.traffic.origin()).collect();
        let mut known = std::mem::take(&mut self.stand_ins);
        let mut ready = BTreeMap::new();
        for origin in origins {
            let Some(stand_in) = stand_in(plan, &origin) else { continue };
            let created = match known.remove(&origin) {
                Some(created) if created.serves_as(&stand_in, interfaces) => created,
                _ => Created::new(stand_in).await,
            };
            if let Some(namespace) = &created.namespace
                && created.stand_in.is_ready()
            {
                ready.insert(origin.clone(), namespace.clone());
            }
            self.stand_ins.insert(origin, created);
        }
        ready
    }
}

impl ClusterProbes<'_> {
    fn plan(
        self,
        interfaces: &Interfaces,
        uplink: Option<Uplink>,
        restricted_ports: &BTreeSet<u16>,
    ) -> ProbePlan {
        let links = interfaces.iter().filter(|(_, interface)| interface.is_up).map(|(name, _)| name.clone());
        let host =
            Surroundings { uplink, links: links.collect(), restricted_ports: restricted_ports.clone() };
        ProbePlan::of_cluster_network(self.map, self.node, self.ports, &host)
    }
}

impl Created {
    async fn new(stand_in: StandIn) -> Self {
        let created = stand_in.create().await;
        if let Err(error) = &created {
            tracing::warn!(%error, interface = stand_in.interface, "cannot test the firewall for arriving packets");
        }
        Self { stand_in, namespace: created.ok(), at: Instant::now() }
    }

    fn serves_as(&self, wanted: &StandIn, interfaces: &Interfaces) -> bool {
        let is_usable = if self.namespace.is_some() {
            wanted.is_intact(interfaces)
        } else {
            self.at.elapsed() < RETRY_DELAY
        };
        self.stand_in == *wanted && is_usable
    }
}

/// Tests the way out only for guests that have tried it. The others may have another router, or need none.
async fn add_routed(
    plan: &mut ProbePlan,
    routable: &[String],
    interfaces: &Interfaces,
    restricted_ports: &BTreeSet<u16>,
) -> Result<(), HostNetworkError> {
    if routable.is_empty() {
        return Ok(());
    }
    let mut senders = sets::senders().await?;
    for name in routable {
        let mut addresses =
            interfaces::index(name).and_then(|index| senders.remove(&index)).unwrap_or_default();
        addresses.retain(|address| interfaces.get(name).is_some_and(|interface| interface.expects(*address)));
        if !addresses.is_empty() {
            plan.add_routed(name, &addresses, restricted_ports);
        }
    }
    Ok(())
}

fn stand_in(plan: &ProbePlan, origin: &Origin) -> Option<StandIn> {
    let interface = match origin {
        Origin::Guest => return None,
        Origin::Uplink => plan.uplink.as_ref()?.interface.as_str(),
        Origin::Tunnel => TUNNEL_LINK,
        Origin::Bridge(name) | Origin::Routed(name) => name,
    };
    let interface_index = interfaces::index(interface)?;
    let link = match origin {
        Origin::Uplink => "bx-probe2".to_owned(),
        Origin::Tunnel => "bx-probe3".to_owned(),
        Origin::Routed(_) => format!("bx-prober{interface_index:x}"),
        _ => format!("bx-probeb{interface_index:x}"),
    };
    Some(StandIn {
        link,
        interface: interface.to_owned(),
        interface_index,
        sources: plan.sources(origin),
        is_on_bridge: matches!(origin, Origin::Bridge(_)),
    })
}

async fn explain(plan: &ProbePlan, blocked: &BTreeSet<Probe>) -> Vec<String> {
    if blocked.is_empty() {
        return Vec::new();
    }
    let inward = plan.uplink.as_ref().map_or("", |uplink| &uplink.interface);
    if let Some(problem) = blocked.iter().find_map(|probe| forwarding_off(probe.traffic.origin(), inward)) {
        return vec![problem];
    }
    let outward = match plan.sources(&Origin::Guest).first() {
        Some(guest) => uplink::interface_for_guest(*guest).await,
        None => None,
    };
    probes::explain(blocked, UplinkNames { inward, outward: outward.as_deref().unwrap_or(inward) })
}

fn forwarding_off(origin: Origin, uplink: &str) -> Option<String> {
    let (name, effect) = match origin {
        Origin::Uplink => (uplink.to_owned(), "its packets cannot reach VMs"),
        Origin::Routed(name) => (name, "its VMs cannot reach other machines"),
        Origin::Guest | Origin::Tunnel | Origin::Bridge(_) => return None,
    };
    (!interfaces::forwards(&name)).then(|| {
        format!(
            "forwarding is off for {name}, so {effect}: run `sysctl -w net/ipv4/conf/{name}/forwarding=1`, and correct \
             the setting that turns it off"
        )
    })
}

async fn diverted_replies(plan: &ProbePlan, reply_interface: Option<u32>) -> Option<String> {
    let uplink = plan.uplink.as_ref()?;
    let outward = interfaces::name(reply_interface?)?;
    if outward == uplink.interface || !uplink::carries_replies(uplink).await {
        return None;
    }
    let names = UplinkNames { inward: &uplink.interface, outward: &outward };
    Some(probes::explain_diverted_replies(names, plan.range?))
}
