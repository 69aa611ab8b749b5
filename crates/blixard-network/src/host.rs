//! Implements [`HostNetwork`]: applies a network map, and repairs what has been changed since.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::net::{IpAddr, SocketAddrV4};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use atomic_write_file::AtomicWriteFile;
use blixard_core::model::{NodeReport, PortConflict, REPORT_ENTRIES_MAX};
use blixard_core::network::forwarding::Family;
use blixard_core::network::map::NetworkMap;
use blixard_core::network::plan::{LINK_PREFIX, Underlay};
use blixard_core::network::ports::PortTable;
use blixard_core::network::{guard, ipv6, probes, table};
use blixard_core::ports::host_network::{
    HostNetwork, HostNetworkError, Inspection, NetworkService, NetworkServices, Refusals, ServiceKind,
};
use blixard_model::network::{AddressRange, DNS_PORT};
use blixard_model::{NodeAddress, NodeId, NodeName, VmId, chain};
use tokio::sync::{Mutex, OnceCell};
use tokio::time::Instant;

use crate::command::run;
use crate::conntrack::Flows;
use crate::firewall::Firewall;
use crate::forwarding::KernelForwarding;
use crate::probe::{ClusterProbes, Forwarding, ForwardingProbe, PeerProbe, TrafficProbe};
use crate::refusals::RefusalLog;
use crate::tunnel::Tunnel;
use crate::{MAP_FILE, inspect, interfaces, listeners, routes};

/// While only the VMs of other hosts change, the links are checked this often.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const DNS_UNIT: &str = "blixard-dns.service";
const GUARD_UNIT: &str = "blixard-guard.service";
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// How often the names of other hosts are looked up again.
const LOOKUP_INTERVAL: Duration = Duration::from_mins(1);

/// How often `network check` repeats a packet that has not arrived.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const PROBE_POLLS_MAX: u32 = 60;

/// The configuration of a host's network.
#[derive(Debug, Clone)]
pub struct NetworkSettings {
    pub node: NodeId,
    /// The UDP port of the tunnel.
    pub port: u16,
    /// The file with the host's private WireGuard key.
    pub key_file: PathBuf,
    /// Addresses that replace those which other nodes advertise.
    pub peers: BTreeMap<NodeName, NodeAddress>,
    /// The daemon's program, whose subcommand `dns` is the DNS server.
    pub program: PathBuf,
    /// The address of the ingress behind another proxy.
    pub proxy: Option<SocketAddrV4>,
    /// The ports that the host's firewall limits on purpose, and that are not probed.
    pub restricted_ports: BTreeSet<u16>,
    /// Whether the host is a router. If unset, it is one if it forwards before Blixard needs that.
    pub forward_all: Option<bool>,
}

/// Configures a host's network with `ip`, `nft`, `ss` and `wg`.
pub struct LinuxNetwork {
    settings: NetworkSettings,
    services: Arc<dyn NetworkServices>,
    applied: Mutex<Applied>,
    /// Set once the setting `forward_all` is in force.
    follows_setting: OnceCell<()>,
    refusals: RefusalLog,
}

/// What this daemon has applied, so that an unchanged part is skipped.
#[derive(Default)]
struct Applied {
    map: Option<NetworkMap>,
    firewall: Firewall,
    ipv6: Firewall,
    probe: ForwardingProbe,
    traffic_probe: TrafficProbe,
    peer_probe: PeerProbe,
    is_tunnel_silent: bool,
    /// The problem of a firewall that separates the guests.
    separation: Option<String>,
    flows: Flows,
    conflicts: BTreeSet<PortConflict>,
    report: Option<NodeReport>,
    tunnel: Tunnel,
    resolved: BTreeMap<String, (IpAddr, Instant)>,
    /// The problems of the steps that follow every change.
    failures: Vec<String>,
    /// The problems that the last check has found.
    damage: Vec<String>,
    /// When the links, the listeners and the DNS server were last checked.
    checked_at: Option<Instant>,
}

impl Applied {
    /// Whether the checks that start programs can be skipped. Every host gets each change of any VM, so their cost would
    /// grow with the square of the cluster's size.
    fn is_checked_for(&self, map: &NetworkMap, node: NodeId) -> bool {
        self.checked_at.is_some_and(|at| at.elapsed() < CHECK_INTERVAL)
            && self.map.as_ref().is_some_and(|last| last != map && routes::are_same(node, last, map))
    }

    fn problems(&self) -> Vec<String> {
        let of_firewall = self.separation.iter().chain(self.traffic_probe.problems());
        self.failures.iter().chain(&self.damage).chain(of_firewall).cloned().collect()
    }

    /// Returns whether the result is final. It is not while a packet may still arrive.
    async fn test_firewall(&mut self, settings: &NetworkSettings) -> bool {
        let forwarding = self.probe.poll();
        self.separation = None;
        match &self.map {
            Some(_) if forwarding == Forwarding::Pending => return false,
            Some(map @ NetworkMap { range: Some(range), .. }) if forwarding == Forwarding::Works => {
                let ports = &PortTable::new(map, settings.node, *range, &self.conflicts);
                let cluster = ClusterProbes { map, node: settings.node, ports, forwarding: &self.probe };
                self.traffic_probe.poll(Some(cluster), &settings.restricted_ports).await;
            }
            _ => {
                // A firewall that separates the guests has one fix for all their traffic on the cluster network.
                if forwarding == Forwarding::Blocked {
                    self.separation = Some(inspect::blocked_forwarding().await.0);
                }
                self.traffic_probe.poll(None, &settings.restricted_ports).await;
            }
        }
        !self.traffic_probe.is_pending()
    }
}

fn failures(steps: impl IntoIterator<Item = Result<(), HostNetworkError>>) -> Vec<String> {
    steps.into_iter().filter_map(|step| Some(step.err()?.0)).collect()
}

impl LinuxNetwork {
    pub fn new(settings: NetworkSettings, services: Arc<dyn NetworkServices>) -> Self {
        let refusals = RefusalLog::default();
        Self { settings, services, applied: Mutex::default(), follows_setting: OnceCell::new(), refusals }
    }

    fn forwarding(&self) -> KernelForwarding<'_> {
        KernelForwarding { services: self.services.as_ref(), forward_all: self.settings.forward_all }
    }

    async fn activate(
        &self,
        applied: &mut Applied,
        map: &NetworkMap,
        range: AddressRange,
    ) -> Result<(), HostNetworkError> {
        let before = match &applied.map {
            Some(map) => map.range,
            None => read_map().await.and_then(|map| map.range),
        };
        if before != Some(range) {
            self.deactivate(applied).await?;
            inspect::check_range(range).await?;
        }
        let is_checked = applied.is_checked_for(map, self.settings.node);
        // The file comes first, because it also records that there is something to remove.
        if applied.map.as_ref() != Some(map) {
            let text = serde_json::to_vec(map).unwrap_or_default();
            write_file(Path::new(MAP_FILE), &text, 0o644)?;
            applied.map = Some(map.clone());
        }
        let underlay = self.underlay(map, &mut applied.resolved).await;
        let (node, interfaces) = (self.settings.node, interfaces::read()?);
        // Isolation must not wait for `ss`, so the previous listeners count if it fails.
        let listed = if is_checked {
            Ok(())
        } else {
            listeners::conflicts(map, &interfaces).await.map(|found| applied.conflicts = found)
        };
        listeners::reserve_own(map, self.settings.proxy, &mut applied.conflicts);
        let local_addresses = interfaces::addresses(&interfaces);
        let is_reported = |address: &IpAddr| address.is_ipv4() || map.proxy.records_ipv6;
        let all = interfaces::own_addresses()?.into_iter().filter(is_reported);
        applied.report = Some(NodeReport::new(range, all, &applied.conflicts));
        let ports = PortTable::new(map, node, range, &applied.conflicts);
        self.refusals.collect(map).await;
        let script = table::table(map, node, &underlay, &ports);
        if applied.firewall.apply("ip blixard", script).await? {
            // Flows that began without the rules are not translated.
            applied.flows = Flows::default();
        }
        self.forwarding().turn_on(Family::Ipv4).await?;
        let mut forwards = Ok(());
        if let Some(script) = ipv6::table(map, node, &underlay) {
            applied.ipv6.apply("ip6 blixard", script).await?;
            forwards = self.forwarding().turn_on(Family::Ipv6).await;
        }
        let tunnel = applied.tunnel.apply(&self.settings, self.services.as_ref(), map, &underlay).await;
        let known = applied.problems();
        if !is_checked {
            let guard = self.services.ensure(NetworkService::of_table(GUARD_UNIT, &guard::table())).await;
            let guard = guard.map_err(|error| {
                HostNetworkError(format!("a flush of the rules would end isolation: {}", chain(&error)))
            });
            let [routes, dns] = self.check_links(applied, map, range).await;
            applied.damage = failures([listed, guard, routes, dns]);
        }
        applied.tunnel.greet_new_peers();
        let flows = applied.flows.apply(ports, local_addresses).await;
        applied.failures = failures([forwards, tunnel, flows]);
        for problem in applied.problems().iter().filter(|problem| !known.contains(problem)) {
            tracing::warn!(problem, "the cluster network is incomplete on this host; retrying");
        }
        Ok(())
    }

    /// Repairs the routes and the DNS server, and tests the firewall.
    async fn check_links(
        &self,
        applied: &mut Applied,
        map: &NetworkMap,
        range: AddressRange,
    ) -> [Result<(), HostNetworkError>; 2] {
        applied.checked_at = Some(Instant::now());
        applied.probe.ensure(range).await;
        let routes = routes::apply(map, self.settings.node, range, applied.probe.has_links()).await;
        let routes = routes.and(self.forwarding().turn_on_for_links().await);
        applied.test_firewall(&self.settings).await;
        applied.is_tunnel_silent = applied.peer_probe.is_silent(map, self.settings.node);
        let dns = match self.services.ensure(self.dns_service(range)).await {
            Ok(()) if applied.probe.is_dns_blocked() => Err(HostNetworkError(format!(
                "guests get no reply from this host's DNS server: in its firewall, accept TCP and UDP port {DNS_PORT} \
                 from the interfaces {LINK_PREFIX}*"
            ))),
            started => started.map_err(|error| HostNetworkError(chain(&error))),
        };
        [routes, dns]
    }

    /// Sends new probes, and waits for their result.
    async fn await_firewall_test(&self) {
        self.applied.lock().await.traffic_probe.hurry();
        for _ in 0..PROBE_POLLS_MAX {
            if self.applied.lock().await.test_firewall(&self.settings).await {
                return;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    async fn deactivate(&self, applied: &mut Applied) -> Result<(), HostNetworkError> {
        if tokio::fs::try_exists(MAP_FILE).await.unwrap_or(false) {
            for unit in [DNS_UNIT, GUARD_UNIT] {
                self.services.remove(unit).await.map_err(|error| HostNetworkError(chain(&error)))?;
            }
            applied.tunnel.remove(self.services.as_ref()).await?;
            routes::remove().await;
            run("nft -f -", &(probes::removal() + table::REMOVE)).await?;
            applied.traffic_probe = TrafficProbe::default();
            // The kernel may lack IPv6.
            drop(run("nft -f -", ipv6::REMOVE).await);
            let _ = tokio::fs::remove_file(MAP_FILE).await;
        }
        // Guests on a bridge need no cluster network.
        *applied =
            Applied { traffic_probe: std::mem::take(&mut applied.traffic_probe), ..Applied::default() };
        Ok(())
    }

    fn dns_service(&self, range: AddressRange) -> NetworkService {
        let (program, gateway) = (&self.settings.program, range.gateway().to_string());
        // An upgrade replaces the program's file. The new inode changes the description, which restarts the server.
        let inode = std::fs::metadata(program).map_or(0, |file| file.ino());
        NetworkService {
            name: DNS_UNIT,
            description: format!("Blixard DNS server on {gateway} (program inode {inode})"),
            argv: vec![program.display().to_string(), "dns".to_owned(), gateway],
            kind: ServiceKind::Unprivileged,
        }
    }

    /// Resolves the nodes' addresses. After a failed lookup, a name keeps its last address.
    async fn underlay(
        &self,
        map: &NetworkMap,
        resolved: &mut BTreeMap<String, (IpAddr, Instant)>,
    ) -> Underlay {
        let addresses = map.all_nodes().filter_map(|(id, node)| {
            Some((*id, self.settings.peers.get(&node.name).or(node.endpoint.as_ref())?.as_str()))
        });
        let addresses: Vec<(NodeId, &str)> = addresses.collect();
        let (now, mut lookups) = (Instant::now(), Vec::new());
        for (_, address) in &addresses {
            match resolved.get_mut(*address) {
                Some((_, asked)) if now - *asked < LOOKUP_INTERVAL => continue,
                Some((_, asked)) => *asked = now,
                None => {}
            }
            lookups.push(look_up((*address).to_owned()));
        }
        let found = futures_util::future::join_all(lookups).await.into_iter().flatten();
        resolved.extend(found.map(|(address, ip)| (address, (ip, now))));
        addresses.into_iter().filter_map(|(id, address)| Some((id, resolved.get(address)?.0))).collect()
    }
}

/// Prefers IPv4, because the rules that keep guests away from other hosts match IPv4 addresses.
async fn look_up(address: String) -> Option<(String, IpAddr)> {
    let found =
        tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(address.clone())).await.ok()?.ok()?;
    Some((address, found.map(|socket| socket.ip()).min_by_key(IpAddr::is_ipv6)?))
}

#[async_trait]
impl HostNetwork for LinuxNetwork {
    async fn stored_map(&self) -> Option<NetworkMap> {
        read_map().await
    }

    async fn tunnel_identity(&self) -> Result<(String, u16), HostNetworkError> {
        let key = self.applied.lock().await.tunnel.public_key(&self.settings).await?;
        Ok((key, self.settings.port))
    }

    async fn apply(&self, map: &NetworkMap) -> Result<(), HostNetworkError> {
        let mut applied = self.applied.lock().await;
        let forwarding = self.forwarding();
        let followed = self.follows_setting.get_or_try_init(|| forwarding.follow_setting()).await.copied();
        if let Some(range) = map.active_range() {
            return self.activate(&mut applied, map, range).await.and(followed);
        }
        self.deactivate(&mut applied).await?;
        applied.test_firewall(&self.settings).await;
        followed
    }

    async fn problems(&self) -> Vec<String> {
        let applied = self.applied.lock().await;
        let mut problems = applied.problems();
        // `inspect` leaves this out, because it probes every host.
        if applied.is_tunnel_silent {
            problems.push(format!(
                "other hosts do not reply through the tunnel: if they are up, open UDP port {} between the hosts",
                self.settings.port
            ));
        }
        problems
    }

    async fn report(&self) -> Option<NodeReport> {
        self.applied.lock().await.report.clone()
    }

    async fn refusals(&self, instances: BTreeSet<VmId>) -> Refusals {
        let range = self.applied.lock().await.map.as_ref().and_then(|map| map.range);
        self.refusals.of(instances, range).await
    }

    async fn inspect(&self, map: &NetworkMap, probe: bool) -> Inspection {
        let routes = inspect::routes("all").await.unwrap_or_default();
        let mut found =
            Inspection { routes: routes.iter().map(ToString::to_string).collect(), ..Inspection::default() };
        if probe && map.active_range().is_some() {
            let peers = inspect::peers(map, self.settings.node);
            found.peers = tokio::join!(peers, self.await_firewall_test()).0;
            let applied = self.applied.lock().await;
            found.problems = applied.problems();
            let failure = applied.traffic_probe.failure();
            found.problems.extend(failure.map(|error| format!("cannot test the firewall: {error}")));
            let fix = "stop the program, or publish another port";
            found.problems.extend(applied.conflicts.iter().map(|conflict| format!("{conflict}: {fix}")));
            if applied.report.as_ref().is_some_and(|report| report.addresses.len() == REPORT_ENTRIES_MAX) {
                found.problems.push(format!(
                    "guests of other hosts are kept only from the first {REPORT_ENTRIES_MAX} addresses of this host: \
                     protect the others with its firewall"
                ));
            }
            drop(applied);
            let overlap = map.range.and_then(|range| inspect::check_overlap(range, &routes).err());
            if let Some(HostNetworkError(overlap)) = overlap
                && !found.problems.contains(&overlap)
            {
                found.problems.push(overlap);
            }
        } else if probe {
            self.await_firewall_test().await;
            found.problems = self.applied.lock().await.problems();
        }
        found
    }
}

pub(crate) async fn read_map() -> Option<NetworkMap> {
    serde_json::from_slice(&tokio::fs::read(MAP_FILE).await.ok()?).ok()
}

pub(crate) fn write_file(path: &Path, bytes: &[u8], mode: u32) -> Result<(), HostNetworkError> {
    let write = || -> io::Result<()> {
        let mut file = AtomicWriteFile::open(path)?;
        file.as_file().set_permissions(std::fs::Permissions::from_mode(mode))?;
        file.write_all(bytes)?;
        file.commit()
    };
    write().map_err(|cause| HostNetworkError(format!("cannot write {}: {cause}", path.display())))
}
